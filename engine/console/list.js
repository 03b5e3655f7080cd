// A table that loads one page at a time, with optional actions on selected rows.

import { receivedBy } from "./actions.js";
import { get } from "./api.js";
import { fill, h, patch } from "./dom.js";
import { followHooks } from "./follow.js";
import { button, empty, messageOf, row, table } from "./widgets.js";

export const PAGE_SIZE = 50;
/** The node scans a limited number of items per request, so a filtered page can be empty. */
const EMPTY_PAGES_MAX = 20;

/**
 * @template T
 * @typedef {{ label: string, style: string, run: (items: T[]) => Promise<unknown> }} Action
 */

/**
 * Loads the pages of an API list.
 * @template T
 * @param {string} target
 * @param {Query} [query]
 * @returns {(cursor?: string, until?: number) => Promise<Paged<T>>}
 */
export function pagesOf(target, query = {}) {
  return async (cursor, until) => {
    for (let tries = 1; ; tries += 1) {
      /** @type {Paged<T>} */
      const page = await get(target, { ...receivedBy(query, until), limit: PAGE_SIZE, cursor });
      if (page.items.length || !page.next || tries === EMPTY_PAGES_MAX) return page;
      cursor = page.next;
    }
  };
}

/**
 * One page of a list that is already in the browser.
 * @template T
 * @param {T[]} items
 * @param {string} cursor
 * @returns {Paged<T>}
 */
export function slicePage(items, cursor = "0") {
  const end = Number(cursor) + PAGE_SIZE;
  return { items: items.slice(Number(cursor), end), next: end < items.length ? String(end) : null };
}

/**
 * What identifies a row that can be selected.
 * @param {unknown} item
 */
function keyOf(item) {
  const { id, sink, node } = /** @type {HookSummary} */ (item);
  return [id, sink, node].join();
}

/** @param {unknown} item */
const receivedAt = (item) => /** @type {HookSummary} */ (item).received_at ?? 0;

/** @template T */
export class PagedList {
  /**
   * The cursors that led to the current page.
   * @type {string[]}
   */
  #cursors = [];
  /** @type {Paged<T>} */
  #page = { items: [] };
  #loads = 0;
  #isLoading = false;
  /** Whether the user has selected rows and not yet acted on them. The rows must not move meanwhile. */
  #isChoosing = false;
  /** The node's clock at the last status poll. */
  #now = 0;
  /** The hooks that were received later are left out of a reload, so that they do not push rows off the page. */
  #until = 0;
  #count = h("span", { class: "muted" });
  #body = h("div");
  #position = h("span", { class: "muted" });
  #previous = button("Previous", () => this.show(this.#cursors.slice(0, -1)));
  #next = button("Next", () => this.#page.next && this.show([...this.#cursors, this.#page.next]));
  #refresh = button("Refresh", () => this.show());
  /** @type {HTMLButtonElement[]} */
  #buttons;
  #options;

  /**
   * @param {object} options
   * @param {(cursor?: string, until?: number) => Promise<Paged<T>>} options.load `until` is set for a reload
   * @param {Column<T>[]} options.columns
   * @param {string} options.whenEmpty
   * @param {Action<T>[]} [options.actions]
   */
  constructor(options) {
    this.#options = options;
    this.#buttons = (options.actions ?? []).map(({ label, style, run }) =>
      button(label, () => run(this.#selected()), { class: style }),
    );
    this.#body.addEventListener("change", ({ target }) => {
      const [all, ...boxes] = this.#boxes();
      if (target === all) for (const box of boxes) box.checked = all.checked;
      this.#isChoosing = true;
      this.#showSelection();
    });
    this.#body.addEventListener("keydown", (event) => this.#moveFocus(event));
    const pager = row(this.#position, this.#previous, this.#next, this.#refresh);
    const toolbar = h("div", { class: "row spread toolbar" }, row(this.#buttons, this.#count), pager);
    this.element = h("div", { class: "card" }, toolbar, this.#body);
  }

  /**
   * Loads a page, by default the current one, and returns the list's element.
   * @param {string[]} cursors
   */
  async show(cursors = this.#cursors) {
    this.#cursors = cursors;
    const now = this.#now;
    const page = await this.#load();
    if (page === null) return this.element;
    this.#showPage(page);
    this.#until = Math.max(now, ...this.#page.items.map(receivedAt));
    return this.element;
  }

  /**
   * Like `show`. Loads the page again after each action, and then until the hooks of that action have an outcome.
   * @param {Context} context
   * @param {(item: T) => boolean} [isWaiting] whether a row shows a waiting hook. Without it, the list assumes that any
   *   waiting hook can join or leave it.
   */
  showFollowing(context, isWaiting) {
    this.#now = context.status.now;
    context.onPoll(({ now }) => (this.#now = now));
    context.onAction(async () => {
      this.#isChoosing = false;
      // After an action on selected rows, the user looks for those rows.
      await (this.#selected().length ? this.#reload() : this.show());
      if (!this.#page.items.length && this.#cursors.length) await this.show([]);
    });
    followHooks(context, {
      reload: async () => !this.#isLoading && !this.#isChoosing && this.#reload(),
      hasWaitingRows: () => !!isWaiting && this.#page.items.some(isWaiting),
      startsAtOnce: !isWaiting,
    });
    return this.show();
  }

  /**
   * Like `show`, and loads the page again after each status poll.
   * @param {Context} context
   */
  async showLive(context) {
    await context.live(() => this.show().then(() => null));
    return this.element;
  }

  /**
   * Returns the current page, or the message of an error. Returns null if a later load has started.
   * @param {number} [until]
   */
  async #load(until) {
    const load = ++this.#loads;
    this.#isLoading = true;
    const page = await this.#options.load(this.#cursors.at(-1), until).catch(messageOf);
    if (load !== this.#loads) return null;
    this.#isLoading = false;
    return page;
  }

  /** Shows the current state of the page's hooks. Returns false, and keeps the rows, if it has not done so. */
  async #reload() {
    const page = await this.#load(this.#until);
    if (page === null || typeof page === "string" || this.#isChoosing) return false;
    // An empty list would be untrue if newer hooks match.
    if (page.items.length) this.#showPage(page);
    else await this.show();
    return true;
  }

  /** @param {Paged<T> | string} page or the message of an error */
  #showPage(page) {
    const selected = new Set(this.#selected().map(keyOf));
    if (typeof page === "string") {
      this.#page = { items: [] };
      patch(this.#body, empty(h("span", { class: "bad", role: "alert" }, page)));
    } else {
      this.#page = page;
      this.#showRows(selected);
    }
    this.#showSelection();
    this.#previous.disabled = !this.#cursors.length;
    this.#next.disabled = !this.#page.next;
    if (this.element.querySelector(":disabled:focus")) this.#refresh.focus();
    fill(this.#position, `Page ${this.#cursors.length + 1}`);
  }

  /** @param {Set<string>} selected the rows that stay selected */
  #showRows(selected) {
    const { items, next, complete } = this.#page;
    const { columns, whenEmpty } = this.#options;
    const none = complete === false ? "No match so far; the search is incomplete." : whenEmpty;
    const text = next || this.#cursors.length ? "Nothing on this page." : none;
    /** @type {Column<T>} */
    const choice = [
      h("input", { type: "checkbox", "aria-label": "Select all on this page" }),
      (item) =>
        h("input", { type: "checkbox", value: keyOf(item), "aria-label": `Select row ${items.indexOf(item) + 1}` }),
    ];
    patch(this.#body, table(items, this.#buttons.length ? [choice, ...columns] : columns, text));
    for (const box of this.#boxes()) box.checked = selected.has(box.value);
  }

  /** The box that selects all rows, and then the box of each row. */
  #boxes() {
    return [...this.#body.querySelectorAll("input")];
  }

  /** @param {KeyboardEvent} event */
  #moveFocus(event) {
    const boxes = this.#boxes();
    const at = boxes.findIndex((box) => box === event.target);
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: boxes.length - 1 }[event.key];
    if (at < 0 || to === undefined) return;
    event.preventDefault();
    boxes[to]?.focus();
  }

  #selected() {
    const [, ...boxes] = this.#boxes();
    return this.#page.items.filter((_, index) => boxes[index]?.checked);
  }

  #showSelection() {
    const [[all], count, shown] = [this.#boxes(), this.#selected().length, this.#page.items.length];
    if (all) {
      all.checked = count > 0 && count === shown;
      all.indeterminate = count > 0 && count < shown;
    }
    this.#isChoosing &&= count > 0;
    for (const action of this.#buttons) action.disabled = !count;
    fill(this.#count, count ? `${count} selected` : `${shown} shown`);
  }
}
