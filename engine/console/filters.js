// The filters of a list, which are kept in the page's address.

import { fill, h } from "./dom.js";
import { closest, filterName, localTime, parseTime, splitNames, words } from "./format.js";
import { button, form, input, link, navigate, notice, select } from "./widgets.js";

const AGES = ["15m", "1h", "1d", "7d"];
const SUGGESTIONS_MAX = 1000;
/** @type {Record<string, string[]>} */
const CHOICES = {
  state: [
    "delivered",
    "waiting",
    "dead",
    "quarantined",
    "refused",
    "skipped",
    "superseded",
    "purged",
    "discarded",
    "expired",
    "handed_over",
    "duplicate",
    "split",
    "unknown",
  ],
  outcome: [
    "accepted",
    "quarantined",
    "released",
    "delivered",
    "waiting",
    "dead",
    "filtered",
    "superseded",
    "discarded",
    "purged",
    "handed_over",
  ],
  result: ["delivered", "failed", "purged", "skipped", "superseded", "discarded", "expired", "handed_over"],
};
/** @type {Record<string, string>} */
const PLACEHOLDERS = {
  since: "1h, or a date",
  text: "Any text in the body",
  where: "body.customer == 'cus_42'",
  field: "customer=cus_42",
  status: "404, 5xx",
};
/** @type {Record<string, string[]>} */
const FIXED_SUGGESTIONS = {
  since: AGES,
  until: AGES,
  status: ["4xx", "5xx", "timeout", "connect", "tls", "filter", "mismatch", "cancelled"],
};

/** @param {string} name */
const isTime = (name) => name.endsWith("since") || name.endsWith("until");

/** A filter with its form. */
export class Filters {
  /**
   * The values for the API. Times are in milliseconds.
   * @type {Query}
   */
  values = {};
  /** @type {Map<string, { list: HTMLElement, known: Set<string> }>} */
  #suggestions = new Map();

  /**
   * @param {string} page
   * @param {Context} context
   * @param {string[]} names
   * @param {Query} [kept] other parameters of the address
   * @param {string[]} [rare] the names whose fields are hidden until they are set or requested
   */
  constructor(page, { params: entered, status }, names, kept = {}, rare = []) {
    const params = splitNames(entered, status.sinks);
    // The rows of that page are attempts, and its period refers to them.
    const nameOf = page === "activity" ? words : filterName;
    const given = names.filter((name) => params[name]);
    /** @type {Child[]} */
    const problems = [];
    for (const name of given) {
      this.values[name] = isTime(name) ? parseTime(params[name], status.now, name.endsWith("until")) : params[name];
    }
    const fields = names.map((name) => this.#field(name, nameOf(name), params[name]));
    for (const name of /** @type {const} */ (["tenant", "source", "sink"])) {
      const known = status.sinks.map((sink) => sink[name]);
      this.suggest(name, known);
      const other = given.includes(name) && !known.includes(params[name]) && closest(params[name], known);
      if (!other) continue;
      const correction = link(page, { ...params, [name]: other }, other);
      problems.push(notice("info", [`Did you mean the ${name} `, correction, "?"]));
    }
    const element = form(fields, "Filter", (values) => {
      // The address has absolute times in UTC, so that a link means the same in every time zone.
      for (const name of Object.keys(values).filter(isTime)) {
        const ms = parseTime(values[name], status.now, name.endsWith("until"));
        if (values[name].includes("-")) values[name] = new Date(ms).toISOString();
      }
      navigate(page, { ...splitNames(values, status.sinks), ...kept });
    });
    const hidden = [...element.querySelectorAll("label")].filter(
      (_, at) => rare.includes(names[at]) && !params[names[at]],
    );
    for (const label of hidden) label.hidden = true;
    const more = button("More filters", () => {
      for (const label of hidden) label.hidden = false;
      hidden[0].control?.focus();
      more.remove();
    });
    if (hidden.length) element.append(more);
    if (given.length) element.append(link(page, kept, "Clear"));
    const summary = h("summary", {}, given.length ? `Filters: ${given.map(nameOf).join(", ")}` : "Filters");
    const open = !matchMedia("(width < 800px)").matches;
    this.element = [h("details", { class: "filters", open }, summary, element), problems];
    this.isSet = given.length > 0;
  }

  /**
   * Adds suggestions to a field.
   * @param {string} name
   * @param {Maybe<string>[]} values
   */
  suggest(name, values) {
    const { list, known } = this.#suggestions.get(name) ?? {};
    if (!list || !known) return;
    const before = known.size;
    for (const value of values) if (value && known.size < SUGGESTIONS_MAX) known.add(value);
    if (known.size === before) return;
    fill(
      list,
      [...known].map((value) => h("option", { value })),
    );
  }

  /**
   * @param {string} name
   * @param {string} text of the label
   * @param {string} [value]
   */
  #field(name, text, value) {
    const label = text[0].toUpperCase() + text.slice(1);
    if (name in CHOICES) {
      /** @type {[string, string][]} */
      const options = CHOICES[name].map((choice) => [choice, choice]);
      return h("label", {}, label, select(name, [["", "any"], ...options], value));
    }
    const list = h("datalist", { id: `suggestions-${name}` });
    this.#suggestions.set(name, { list, known: new Set() });
    this.suggest(name, FIXED_SUGGESTIONS[name] ?? []);
    const shown = isTime(name) && value?.includes("-") ? localTime(Number(this.values[name])) : value;
    const control = input({ name, value: shown, list: list.id, placeholder: PLACEHOLDERS[name] });
    return [h("label", { class: ["text", "where"].includes(name) && "wide" }, label, control), list];
  }
}
