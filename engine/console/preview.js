// A panel that shows a hook beside its list.

import { fill, h, patch } from "./dom.js";
import { hookPreview } from "./pages/hook.js";
import { button, buttonLink, empty, messageOf, row } from "./widgets.js";

/** @param {HTMLElement} opener */
const rowTextOf = (opener) => opener.closest("tr")?.textContent ?? "";

export class PreviewPanel {
  #context;
  #content = h("div");
  #open = h("span");
  #panel = h("section", { class: "card preview", "aria-label": "Preview", hidden: true, tabindex: -1 });
  /** @type {HTMLButtonElement | undefined} */
  #opener;
  /** The text of the opener's row when the hook was read. */
  #rowText = "";

  /** @param {Context} context */
  constructor(context) {
    this.#context = context;
    const controls = row(
      this.#open,
      button("Close", () => this.#close()),
    );
    fill(this.#panel, [h("div", { class: "row spread toolbar" }, h("h2", {}, "Preview"), controls), this.#content]);
  }

  /** @type {Column<HookSummary>} */
  column = [
    null,
    ({ id }) => {
      const attributes = { class: "opener", value: id, "aria-label": `Preview ${id}` };
      const opener = button("Preview", () => this.#show(id, opener), attributes);
      return opener;
    },
  ];

  /**
   * Puts the panel beside a list that has its `column`. A click on a row opens it, and arrow keys change the row.
   * @param {HTMLElement} list
   */
  beside(list) {
    const element = h("div", { class: "split" }, list, this.#panel);
    /** @param {Maybe<Element>} tableRow */
    const open = (tableRow) => {
      const opener = tableRow?.querySelector(".opener");
      if (!(opener instanceof HTMLElement)) return;
      opener.focus();
      opener.click();
    };
    list.addEventListener("click", ({ target }) => {
      if (!(target instanceof Element) || target.closest("a, button, td:has(input)") || getSelection()?.toString())
        return;
      open(target.closest("tr"));
    });
    element.addEventListener("keydown", (event) => {
      if (event.key === "Escape") this.#close();
      if (event.target !== this.#opener || !["ArrowUp", "ArrowDown"].includes(event.key)) return;
      event.preventDefault();
      const current = this.#opener.closest("tr");
      open(event.key === "ArrowUp" ? current?.previousElementSibling : current?.nextElementSibling);
    });
    // The panel follows its hook through a reload of the list, and must not outlast an erased one.
    new MutationObserver(() => {
      if (!this.#opener) return;
      if (!this.#opener.isConnected) {
        this.#opener = [...list.querySelectorAll("button")].find(({ value }) => value === this.#opener?.value);
      }
      if (!this.#opener) return this.#close();
      this.#opener.ariaExpanded = "true";
      if (rowTextOf(this.#opener) !== this.#rowText) this.#read(this.#opener);
    }).observe(list, { childList: true, subtree: true });
    return element;
  }

  /**
   * @param {string} id
   * @param {HTMLButtonElement} opener
   */
  async #show(id, opener) {
    this.#opener?.removeAttribute("aria-expanded");
    this.#opener = opener;
    opener.ariaExpanded = "true";
    this.#panel.hidden = false;
    // On a narrow screen the panel covers the list.
    if (getComputedStyle(this.#panel).position === "fixed") this.#panel.focus();
    fill(this.#open, buttonLink("hook", { id }, "Open"));
    fill(this.#content, empty("Loading…"));
    await this.#read(opener);
  }

  /** @param {HTMLButtonElement} opener */
  async #read(opener) {
    const [id, rowText] = [opener.value, rowTextOf(opener)];
    this.#rowText = rowText;
    const content = await hookPreview(this.#context, id).catch((error) => empty(messageOf(error)));
    if (this.#opener?.value === id && this.#rowText === rowText) patch(this.#content, content);
  }

  #close() {
    this.#panel.hidden = true;
    fill(this.#content, null);
    this.#opener?.removeAttribute("aria-expanded");
    this.#opener?.focus();
    this.#opener = undefined;
  }
}
