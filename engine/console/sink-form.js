// The fields of a sink, built from the keys that the node describes.

import { fill, h } from "./dom.js";
import { words } from "./format.js";
import { SecretRows } from "./secrets.js";
import { input, labelled, markdown, select, small } from "./widgets.js";

/** @typedef {Api["SinkKey"]} Key */
/** @typedef {{ element: HTMLElement, read: () => unknown }} Field `read` returns undefined if the key is not set. */

/** @type {Record<string, string>} */
const LABELS = { name: "Sink name", secret: "Signing secret", events: "Event types", when: "Condition" };
/** @type {Record<string, string>} */
const EXAMPLES = { events: "charge.*, invoice.paid", when: "body.livemode", transform: "{ 'id': body.id }" };
/** These keys are always visible, as are those that are required or set. */
const COMMON = [
  "name",
  "secret",
  "sign_as",
  "allow_unsigned",
  "table",
  "access_key_id",
  "secret_access_key",
  "events",
  "when",
  "transform",
];
/** The key table does not say that only JetStream has these. */
const NATS_ONLY = /^auth\.(username|password|token|nkey_seed|jwt)$/;

/** @param {Key} key */
const nameOf = ({ key }) => key.slice(key.lastIndexOf(".") + 1);

/** @param {Key} key */
function labelOf(key) {
  const text = words(nameOf(key)).replace(/\b(url|tls|ssl|sasl|id|jwt)\b/g, (word) => word.toUpperCase());
  return LABELS[key.key] ?? text[0].toUpperCase() + text.slice(1).replace(/ ms$/, " (ms)");
}

/**
 * A field that returns the stored value, in the form in which it was written, until it is changed.
 * @param {unknown} stored
 * @param {Field} field
 * @returns {Field}
 */
function preserving(stored, { element, read }) {
  const initial = JSON.stringify(read());
  return { element, read: () => (stored !== undefined && JSON.stringify(read()) === initial ? stored : read()) };
}

/**
 * @param {Key} key
 * @param {string} text
 */
function parse(key, text) {
  // An empty string is valid for some required keys, such as `exchange`.
  if (!text) return key.required && key.kind === "text" && !key.key.includes(".") ? "" : undefined;
  if (key.kind === "boolean") return text === "true";
  if (key.kind === "list") return text.split(/\s*,\s*/).filter(Boolean);
  if (key.kind !== "pairs") return text;
  const pairs = text.split(/\s*\n\s*/).map((line) => {
    const [, name, value] = /^(.+?)\s*:\s*(.*)$/.exec(line) ?? [];
    if (!name) throw new Error(`${labelOf(key)}: write each line as "name: value".`);
    return [name, value];
  });
  return Object.fromEntries(pairs);
}

/**
 * @param {Key} key
 * @param {unknown} stored
 * @returns {Field}
 */
function valueField(key, stored) {
  const [{ key: name, kind }, label, help] = [key, labelOf(key), markdown(key.description)];
  // A credentials file has several lines.
  const isLong = kind === "expression" || kind === "pairs" || nameOf(key) === "credentials";
  if (kind === "secrets" || (kind === "secret" && !isLong)) {
    const canGenerate = name === "secret";
    const advice = canGenerate ? "The consumer needs it too. Copy a generated secret before you save." : help;
    const rows = new SecretRows(label, name, stored, { help: advice, canRotate: kind === "secrets", canGenerate });
    return { element: rows.element, read: () => rows.value || undefined };
  }
  const lines = () => Object.entries(stored ?? {}).map((pair) => pair.join(": ").replaceAll("\n", " "));
  const text = kind === "pairs" ? lines().join("\n") : [stored ?? []].flat().join(", ");
  const placeholder = kind === "pairs" ? "name: value" : (EXAMPLES[name] ?? key.default ?? undefined);
  /** @type {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} */
  let control = isLong
    ? h("textarea", { name, placeholder, rows: 2, spellcheck: "false" })
    : input({ name, placeholder });
  if (kind === "choice" || kind === "boolean") {
    const unset = key.default && !name.endsWith(".enabled") ? `Default: ${key.default}` : "Not set";
    const choices = new Set(["", ...(kind === "choice" ? key.choices : ["true", "false"]), text]);
    control = select(
      name,
      [...choices].map((choice) => [choice, choice || unset]),
    );
  }
  control.value = text;
  const element = labelled(label, control, [key.required && "Required. ", help]);
  element.classList.toggle("wide", name === "when" || name === "transform");
  return { element, read: () => parse(key, control.value.trim()) };
}

/**
 * The fields of the keys directly below `prefix`.
 * @param {Key[]} keys
 * @param {string} prefix
 * @param {Settings} stored
 */
function members(keys, prefix, stored) {
  const own = keys.filter((key) => key.key === prefix + nameOf(key));
  const fields = own.map((key) => {
    const value = stored[nameOf(key)];
    return { key, ...preserving(value, key.kind === "map" ? mapField(keys, key, value) : valueField(key, value)) };
  });
  /** @returns {Settings} */
  const read = () => {
    const entered = fields.map((field) => [nameOf(field.key), field.element.hidden ? undefined : field.read()]);
    const all = Object.entries({ ...stored, ...Object.fromEntries(entered) });
    return Object.fromEntries(all.filter(([, value]) => value !== undefined));
  };
  return { fields, read };
}

/**
 * @param {Key[]} keys
 * @param {Key} key
 * @param {unknown} stored
 * @returns {Field}
 */
function mapField(keys, key, stored) {
  const settings = typeof stored === "object" ? { ...stored } : { [key.shorthand ?? "type"]: stored };
  const { fields, read } = members(keys, `${key.key}.`, settings);
  const type = fields.find((field) => nameOf(field.key) === "type");
  const showType = () => {
    for (const {
      key: { types },
      element,
    } of fields) {
      element.hidden = !!type && types.length > 0 && !types.includes(String(type.read()).toLowerCase());
    }
  };
  type?.element.addEventListener("change", showType);
  showType();
  const content = [
    small(markdown(key.description)),
    h(
      "div",
      { class: "fields" },
      fields.map(({ element }) => element),
    ),
  ];
  return {
    element: h("details", { class: "wide", open: stored !== undefined }, h("summary", {}, labelOf(key)), content),
    read: () => (Object.keys(read()).length ? read() : undefined),
  };
}

/**
 * @param {Key[]} all
 * @param {Settings} stored has at least `type`
 */
export function sinkFields(all, stored) {
  const type = String(stored.type).toLowerCase();
  const isNats = type === "jetstream" || type === "nats";
  const keys = all.filter(({ key, types }) =>
    key.includes(".") ? isNats || !NATS_ONLY.test(key) : key !== "type" && (!types.length || types.includes(type)),
  );
  const { fields, read } = members(keys, "", stored);
  /** @param {Field} field */
  const width = ({ element }) => Number(element.classList.contains("wide"));
  const { common = [], rare = [] } = Object.groupBy(
    fields.toSorted((a, b) => width(a) - width(b)),
    ({ key }) => (key.required || key.key in stored || COMMON.includes(key.key) ? "common" : "rare"),
  );
  const more = h("div", { class: "fields" });
  fill(
    more,
    rare.map(({ element }) => element),
  );
  return {
    common: common.map(({ element }) => element),
    rare: h("details", { class: "wide" }, h("summary", {}, "More settings"), more),
    read,
  };
}
