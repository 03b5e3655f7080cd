// Applies the changes that were typed into the source form to a newer revision of the source. Pure.

import { nameOfSink } from "./source-change.js";

const SINK = "sinks.";

/** @type {(a: unknown, b: unknown) => boolean} */
const isSame = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/**
 * @param {unknown} value
 * @returns {value is Settings}
 */
const isMap = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/**
 * The settings with one member for each sink, so that sinks are matched by name and not by position.
 * @param {Settings} settings
 */
function withSinksByName({ sinks, ...settings }) {
  for (const sink of Array.isArray(sinks) ? sinks : []) {
    let key = SINK + nameOfSink(sink);
    // The form can have two sinks of one name, which the node has yet to refuse.
    while (key in settings) key += "'";
    settings[key] = sink;
  }
  return settings;
}

/**
 * @param {{ opened: Settings, typed: Settings, current: Settings }} versions
 * @returns {{ settings: Settings, conflicts: string[] }} a key that both sides have changed keeps the typed value, and
 *   is one of `conflicts`
 */
export function mergeSettings({ opened, typed, current }) {
  /** @type {string[]} */
  const conflicts = [];
  /** @type {(base: unknown, own: unknown, other: unknown, path: string[]) => unknown} */
  const merge = (base, own, other, path) => {
    if (isMap(own) && isMap(other)) {
      const members = [...new Set([...Object.keys(other), ...Object.keys(own)])].map((key) => [
        key,
        merge(isMap(base) ? base[key] : undefined, own[key], other[key], [...path, key]),
      ]);
      return Object.fromEntries(members.filter(([, value]) => value !== undefined));
    }
    if (isSame(base, own)) return other;
    if (!isSame(base, other) && !isSame(own, other)) conflicts.push(path.join("."));
    return own;
  };
  const merged = merge(withSinksByName(opened), withSinksByName(typed), withSinksByName(current), []);
  const members = Object.entries(/** @type {Settings} */ (merged));
  const { sinks = [], others = [] } = Object.groupBy(members, ([key]) => (key.startsWith(SINK) ? "sinks" : "others"));
  return { settings: { ...Object.fromEntries(others), sinks: sinks.map(([, sink]) => sink) }, conflicts };
}
