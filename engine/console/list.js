// A table that loads one page at a time, with optional actions on selected rows.

import { get } from "./api.js";
import { fill, h, patch } from "./dom.js";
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
 * @returns {(cursor?: string) => Promise<Paged<T>>}
 */
export function pagesOf(target, query) {
  return async (cursor) => {
    for (let tries = 1; ; tries += 1) {
      /** @type {Paged<T>} */
      const page = await get(target, { ...query, limit: PAGE_SIZE, cursor });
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
  /** @type {Map<T, HTMLInputElement>} */
  #boxes = new Map();
  #all = h("input", { type: "checkbox", "aria-label": "Select all on this page" });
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
   * @param {(cursor?: string) => Promise<Paged<T>>} options.load
   * @param {Column<T>[]} options.columns
   * @param {string} options.whenEmpty
   * @param {Action<T>[]} [options.actions]
   */
  constructor(options) {
    this.#options = options;
    this.#buttons = (options.actions ?? []).map(({ label, style, run }) =>
      button(label, () => run(this.#selected()), { class: style }),
    );
    this.#all.addEventListener("change", () => {
      for (const box of this.#boxes.values()) box.checked = this.#all.checked;
    });
    this.#body.addEventListener("change", () => this.#showSelection());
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
    const load = ++this.#loads;
    this.#cursors = cursors;
    const page = await this.#options.load(cursors.at(-1)).catch(messageOf);
    if (load !== this.#loads) return this.element;
    const selected = new Set(this.#selected().map(keyOf));
    this.#boxes.clear();
    if (typeof page === "string") {
      this.#page = { items: [] };
      fill(this.#body, empty(h("span", { class: "bad", role: "alert" }, page)));
    } else {
      this.#page = page;
      this.#showRows(selected);
    }
    this.#showSelection();
    this.#previous.disabled = !cursors.length;
    this.#next.disabled = !this.#page.next;
    if (this.element.querySelector(":disabled:focus")) this.#refresh.focus();
    fill(this.#position, `Page ${cursors.length + 1}`);
    return this.element;
  }

  /**
   * Like `show`, and loads the page again after each action.
   * @param {Context} context
   */
  showAfterActions(context) {
    context.onAction(async () => {
      await this.show();
      if (!this.#page.items.length && this.#cursors.length) await this.show([]);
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

  /** @param {Set<string>} selected the rows that stay selected */
  #showRows(selected) {
    const { items, next, complete } = this.#page;
    const { columns, whenEmpty } = this.#options;
    const none = complete === false ? "No match so far; the search is incomplete." : whenEmpty;
    const text = next || this.#cursors.length ? "Nothing on this page." : none;
    if (!this.#buttons.length) return patch(this.#body, table(items, columns, text));
    items.forEach((item, index) => {
      const checked = selected.has(keyOf(item));
      this.#boxes.set(item, h("input", { type: "checkbox", checked, "aria-label": `Select row ${index + 1}` }));
    });
    fill(this.#body, table(items, [[this.#all, (item) => this.#boxes.get(item)], ...columns], text));
  }

  /** @param {KeyboardEvent} event */
  #moveFocus(event) {
    const boxes = [this.#all, ...this.#boxes.values()];
    const at = boxes.findIndex((box) => box === event.target);
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: boxes.length - 1 }[event.key];
    if (at < 0 || to === undefined) return;
    event.preventDefault();
    boxes[to]?.focus();
  }

  #selected() {
    return this.#page.items.filter((item) => this.#boxes.get(item)?.checked);
  }

  #showSelection() {
    const count = this.#selected().length;
    this.#all.checked = count > 0 && count === this.#boxes.size;
    this.#all.indeterminate = count > 0 && !this.#all.checked;
    for (const action of this.#buttons) action.disabled = !count;
    fill(this.#count, count ? `${count} selected` : `${this.#page.items.length} shown`);
  }
}
