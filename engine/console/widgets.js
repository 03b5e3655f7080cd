// The components that pages are made of.

import { queryString, scope } from "./api.js";
import { byId, fill, h, patch } from "./dom.js";
import { localTime, shortKey, withLocalTimes, words } from "./format.js";

/** @type {[Tone, string[]][]} */
const TONES = [
  [
    "good",
    [
      "healthy",
      "up",
      "fresh",
      "active",
      "delivered",
      "done",
      "ok",
      "verified",
      "matches",
      "live",
      "complete",
      "current",
    ],
  ],
  ["info", ["waiting", "running", "read-only", "requested", "rescued", "begun"]],
  [
    "warn",
    [
      "warning",
      "paused",
      "probing",
      "recovering",
      "stale",
      "quarantined",
      "flagged",
      "no_heartbeat",
      "reopened",
      "stopped",
    ],
  ],
  [
    "bad",
    [
      "unhealthy",
      "error",
      "unreachable",
      "down",
      "full",
      "stalled",
      "breaker_open",
      "rejecting",
      "dead",
      "failed",
      "refused",
      "silent",
      "incomplete",
      "forked",
      "invalid",
      "unavailable",
    ],
  ],
];

/**
 * @param {string} state
 * @param {Tone} [otherwise] the tone of a state that has none of its own
 */
export function badge(state, otherwise = "muted") {
  const tone = TONES.find(([, states]) => states.includes(state))?.[0] ?? otherwise;
  return h("span", { class: `badge ${tone}` }, words(state));
}

/** @param {Child} text */
export const code = (text) => text && h("code", {}, text);

/** @param {Child} text */
export const small = (text) => text && h("small", {}, text);

/** @param {Child[]} children */
export const row = (...children) => h("div", { class: "row" }, children);

/** @param {Child} text */
export const empty = (text) => h("p", { class: "empty" }, text);

/** @param {Maybe<number>} ms */
export function time(ms) {
  return ms ? h("time", { title: new Date(ms).toISOString() }, localTime(ms)) : null;
}

/**
 * The address of a page. For a user of several tenants, `as` names the one that the page is for.
 * @param {string} page
 * @param {Query} [query]
 */
export const href = (page, query) => `#/${page}${queryString({ as: scope.hasTenants && scope.tenant, ...query })}`;

/**
 * @param {string} page
 * @param {Query} query
 * @param {Child} text
 */
export function link(page, query, text) {
  return h("a", { href: href(page, query) }, text);
}

/**
 * A link that looks like a button.
 * @param {string} page
 * @param {Query} query
 * @param {string} text
 */
export function buttonLink(page, query, text) {
  return h("a", { class: "button", href: href(page, query) }, text);
}

/**
 * Opens a page, or loads it again if it is open. Resolves when the previous page has been left.
 * @param {string} page
 * @param {Query} query
 */
export function navigate(page, query) {
  const hash = href(page, query);
  return new Promise((resolve) => {
    addEventListener("hashchange", resolve, { once: true });
    if (location.hash === hash) dispatchEvent(new HashChangeEvent("hashchange"));
    else location.hash = hash;
  });
}

/**
 * A link to a hook, above its dedupe key.
 * @param {HookSummary} hook
 */
export function hookLink({ id, dedupe_key }) {
  return [link("hook", { id }, code(id)), small(shortKey(dedupe_key))];
}

/**
 * @param {string} title
 * @param {Child} description
 * @param {Child[]} actions
 */
export function heading(title, description, ...actions) {
  const text = h("div", {}, h("h1", {}, title), h("p", { class: "muted" }, description));
  return h("div", { class: "row spread" }, text, row(actions));
}

/**
 * @param {string} title
 * @param {Child} content
 * @param {Child} [aside] shown beside the title
 */
export function card(title, content, aside) {
  const top = h("div", { class: "row spread" }, h("h2", {}, title), aside);
  return h("section", { class: "card", "aria-label": title }, top, content);
}

/**
 * A list of names and values. Missing values are left out.
 * @param {Record<string, Child>} values
 */
export function facts(values) {
  const entries = Object.entries(values).filter(([, value]) => value);
  return h(
    "dl",
    {},
    entries.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
  );
}

/**
 * A list of names and values that come from a request or a configuration.
 * @param {string[][]} entries
 */
export function pairs(entries) {
  return h(
    "dl",
    {},
    entries.map(([name, value]) => [h("dt", {}, code(name)), h("dd", {}, code(value))]),
  );
}

/**
 * A table. Rows that come from the nodes of a fleet get a column for their node.
 * @template T
 * @param {T[]} items
 * @param {Column<T>[]} given
 * @param {string} whenEmpty
 */
export function table(items, given, whenEmpty) {
  if (!items.length) return empty(whenEmpty);
  /** @param {T} item */
  const nodeOf = (item) => /** @type {{ node?: string }} */ (item).node;
  /** @type {Column<T>[]} */
  const columns = items.some(nodeOf)
    ? given.toSpliced(given.findLastIndex(([title]) => title) + 1, 0, [
        "Node",
        (item) => h("span", { class: "nowrap" }, nodeOf(item)),
      ])
    : given;
  const head = columns.map(([title]) =>
    h(title ? "th" : "td", { scope: !!title && "col", "data-label": typeof title === "string" && title }, title),
  );
  /** @param {T} item */
  const cells = (item) =>
    columns.map(([title, cell]) => h("td", { "data-label": typeof title === "string" && title }, cell(item)));
  const rows = items.map((item) => h("tr", {}, cells(item)));
  return h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, rows)));
}

/**
 * @param {Tone} tone
 * @param {Child} text
 * @param {Child} [detail]
 */
export function notice(tone, text, detail) {
  return h("div", { class: `notice ${tone}` }, h("p", {}, text), small(detail));
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * Shows the result of an action until it is dismissed or the page changes. Returns a function that updates it.
 * @param {Child} text
 * @param {Tone} [tone]
 * @returns {(text: Child, tone: Tone) => void}
 */
export function toast(text, tone = "good") {
  const dismiss = button("Dismiss", () => fill(byId("toast"), null));
  const paragraph = h("p", {}, text);
  const element = h("div", { class: `notice row ${tone}` }, paragraph, dismiss);
  fill(byId("toast"), element);
  return (text, tone) => {
    patch(paragraph, text);
    element.className = `notice row ${tone}`;
  };
}

/**
 * The message of the last error of each control.
 * @type {WeakMap<HTMLElement, Element>}
 */
const errors = new WeakMap();

/**
 * Runs the action of a control unless it is already running, and shows its error until the next try.
 * @param {HTMLElement} control
 * @param {() => unknown} action
 */
async function run(control, action) {
  if (control.ariaBusy) return;
  control.ariaBusy = "true";
  errors.get(control)?.remove();
  try {
    await action();
  } catch (error) {
    toast(messageOf(error), "bad");
    errors.set(control, byId("toast").children[0]);
  } finally {
    control.ariaBusy = null;
  }
}

/**
 * @param {string} label
 * @param {() => unknown} action
 * @param {import("./dom.js").Attributes} [attributes]
 */
export function button(label, action, attributes) {
  const element = h("button", { type: "button", ...attributes }, label);
  element.addEventListener("click", () => run(element, action));
  return element;
}

/** @param {import("./dom.js").Attributes} attributes */
export const input = (attributes) => h("input", { autocomplete: "off", spellcheck: "false", ...attributes });

/**
 * @param {string} label
 * @param {import("./dom.js").Attributes} attributes
 */
export function field(label, attributes) {
  return h("label", {}, label, input(attributes));
}

/**
 * @param {string} label
 * @param {HTMLElement} control
 * @param {Child} [help]
 */
export const labelled = (label, control, help) => h("div", {}, h("label", {}, label, control), small(help));

/**
 * Shows the code spans of a text from the node, only the text of its links, and its times in the local zone.
 * @param {string} text
 */
export function markdown(text) {
  const parts = text.replace(/\[([^[\]]*)\]\(.*?\)/g, "$1").split("`");
  return parts.map((part, index) => (index % 2 ? code(part) : withLocalTimes(part)));
}

/**
 * A value with a button that copies it.
 * @param {string} name
 * @param {string} value
 */
export function copyable(name, value) {
  const copy = async () => {
    if (isSecureContext) {
      await navigator.clipboard.writeText(value);
    } else {
      // A page that is served over plain HTTP has no clipboard API.
      getSelection()?.selectAllChildren(control.previousElementSibling ?? control);
      if (!document.execCommand("copy")) throw new Error("The browser refused to copy. Copy the selected text.");
    }
    toast(`Copied the ${name}.`);
  };
  const control = button("Copy", copy, { value, "aria-label": `Copy the ${name}` });
  return h("div", { class: "row copyable" }, code(value), control);
}

/**
 * @param {string} name
 * @param {[value: string, text: string][]} options
 * @param {string} [current]
 */
export function select(name, options, current) {
  return h(
    "select",
    { name },
    options.map(([value, text]) => h("option", { value, selected: value === current }, text)),
  );
}

/**
 * @param {Child} fields
 * @param {string} label of the submit button
 * @param {(values: Record<string, string>) => unknown} action gets the fields that are not empty
 */
export function form(fields, label, action) {
  const submit = h("button", {}, label);
  const element = h("form", { class: "row" }, fields, submit);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    const entries = [...new FormData(element)].map(([name, value]) => [name, String(value).trim()]);
    run(submit, () => action(Object.fromEntries(entries.filter(([, value]) => value))));
  });
  return element;
}

/**
 * Shows a modal dialog. The result says whether it was closed with the value `confirmed`.
 * @param {string} title
 * @param {(close: (value?: string) => void) => Child} content
 * @returns {Promise<boolean>}
 */
export function showDialog(title, content) {
  const dialog = h("dialog", { "aria-label": title });
  fill(dialog, [h("h2", {}, title), content((value) => dialog.close(value))]);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue === "confirmed");
    });
  });
}

/**
 * Asks for confirmation, with the focus on Cancel.
 * @param {string} verb
 * @param {string} object
 * @param {Child} consequence
 * @param {"primary" | "bad"} style
 */
export function confirmAction(verb, object, consequence, style) {
  return showDialog(`${verb} ${object}?`, (close) => [
    typeof consequence === "string" ? h("p", {}, consequence) : consequence,
    row(
      button("Cancel", () => close(), { autofocus: true }),
      button(verb, () => close("confirmed"), { class: style }),
    ),
  ]);
}
