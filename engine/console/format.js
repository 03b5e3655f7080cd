// Formats values for display. Pure.

export const LEVELS = /** @type {const} */ (["tenant", "source", "sink"]);

/** Stands for a secret in a response. */
export const REDACTED = "[REDACTED]";

const UNKNOWN = "–";
const INDENT_MAX = 16;
/** @type {Record<string, number>} */
const AGE_UNITS = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** @param {Maybe<number>} value */
export function number(value) {
  return value?.toLocaleString("en", { maximumFractionDigits: value < 100 ? 1 : 0 }) ?? UNKNOWN;
}

/**
 * @param {number} count
 * @param {string} noun
 */
export function plural(count, noun) {
  return `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/** @param {number} count */
export const deliveries = (count) => `${number(count)} ${count === 1 ? "delivery" : "deliveries"}`;

/**
 * Adds up a member. An item may lack it.
 * @template {string} K
 * @param {Partial<Record<K, number>>[]} items
 * @param {K} key
 */
export const sum = (items, key) => items.reduce((total, item) => total + (item[key] ?? 0), 0);

/**
 * @param {Maybe<number>} value
 * @param {Record<string, number>} units in descending order
 * @param {string} zero
 */
function scaled(value, units, zero) {
  if (typeof value !== "number") return UNKNOWN;
  const unit = Object.entries(units).find(([, size]) => value >= size);
  return unit ? `${number(value / unit[1])} ${unit[0]}` : zero;
}

/** @param {Maybe<number>} value */
export function bytes(value) {
  return scaled(value, { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 }, "0 B");
}

/** @param {Maybe<number>} ms */
export function duration(ms) {
  return scaled(ms, { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000, ms: 1, µs: 0.001 }, "0 ms");
}

/**
 * `YYYY-MM-DD hh:mm:ss` in the browser's time zone.
 * @param {number} ms
 */
export function localTime(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return shifted.toISOString().slice(0, 19).replace("T", " ");
}

/**
 * Converts the UTC times in a text from the node, and keeps their precision.
 * @param {string} text
 */
export function withLocalTimes(text) {
  return text.replace(/(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(:\d\d)?)(?:\.\d+)?(?:Z| UTC)/g, (all, date, time, seconds) => {
    const ms = Date.parse(`${date}T${time}Z`);
    return Number.isNaN(ms) ? all : localTime(ms).slice(0, seconds ? 19 : 16);
  });
}

/** The browser's time zone, such as `UTC` or `UTC+01:00`. */
export function zone() {
  const parts = new Intl.DateTimeFormat("en", { timeZoneName: "longOffset" }).formatToParts();
  return (parts.at(-1)?.value ?? "").replace("GMT", "UTC").replace("+00:00", "");
}

/**
 * Reads an age such as `2h`, or a date with an optional time. Without an offset, the time is local.
 * @param {string} text
 * @param {number} now
 * @param {boolean} isEnd whether the text stands for the end of its day, minute or second
 */
export function parseTime(text, now, isEnd) {
  const [, count, unit] = /^(\d{1,4})([smhd])$/.exec(text) ?? [];
  if (count) return Math.max(0, now - Number(count) * AGE_UNITS[unit]);
  const [, date, time] = /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d\S*))?$/.exec(text) ?? [];
  const ms = date ? Date.parse(`${date}T${time ?? (isEnd ? "23:59:59.999" : "00:00")}`) : NaN;
  if (Number.isNaN(ms)) throw new Error(`"${text}" is not a time. Enter an age such as 2h, or 2026-12-01 09:00.`);
  if (!isEnd || !time || time.includes(".")) return ms;
  return ms + (/^\d\d:\d\d:/.test(time) ? 999 : 59_999);
}

/**
 * The candidate that is at most two edits away from a name, if there is one.
 * @param {string} name
 * @param {string[]} candidates
 */
export function closest(name, candidates) {
  /** @param {string} other */
  const distance = (other) => {
    let row = Array.from({ length: other.length + 1 }, (_, index) => index);
    for (const [i, letter] of [...name].entries()) {
      const next = [i + 1];
      for (let j = 0; j < other.length; j += 1) {
        next.push(Math.min(next[j] + 1, row[j + 1] + 1, row[j] + Number(letter !== other[j])));
      }
      row = next;
    }
    return row[other.length];
  };
  return [1, 2].map((edits) => candidates.find((other) => distance(other) === edits)).find(Boolean);
}

/**
 * The values of nested JSON by their paths, such as `sinks[0].url`. Null values are left out.
 * @param {unknown} value
 * @returns {[string, string][]}
 */
export function flatten(value, path = "") {
  if (value === null || value === undefined) return [];
  if (typeof value !== "object") return [[path, String(value)]];
  if (!Array.isArray(value)) {
    return Object.entries(value).flatMap(([key, member]) => flatten(member, path ? `${path}.${key}` : key));
  }
  if (value.some((item) => typeof item === "object")) return value.flatMap((item, i) => flatten(item, `${path}[${i}]`));
  return value.length ? [[path, value.join(", ")]] : [];
}

/**
 * An API code as words.
 * @param {Maybe<string>} code
 */
export function words(code) {
  return code?.replace(/^status:/, "HTTP ").replaceAll("_", " ") ?? UNKNOWN;
}

/**
 * `tenant/source/sink`, without the default tenant.
 * @param {Names} names
 */
export function fullName({ tenant, source, sink }) {
  return [tenant !== "default" && tenant, source, sink].filter(Boolean).join("/");
}

/**
 * Divides a source or a sink that is written as a full name, such as `acme/shop/app`.
 * @param {Record<string, string>} values
 * @param {Names[]} sinks decide whether two parts are a tenant and a source, or a source and a sink
 * @returns {Record<string, string>}
 */
export function splitNames(values, sinks) {
  const result = { ...values };
  for (const level of ["source", "sink"]) {
    const parts = values[level]?.split("/") ?? [];
    if (parts.length !== 2 && parts.length !== 3) continue;
    const [first, second] = parts;
    const isSource = sinks.some(({ tenant, source }) => tenant === first && source === second);
    const isSink = sinks.some(({ source, sink }) => source === first && sink === second);
    const hasTenant = parts.length === 3 || (isSource === isSink ? level === "source" : isSource);
    if (result[level] === values[level]) delete result[level];
    parts.forEach((part, at) => (result[LEVELS[hasTenant ? at : at + 1]] = part));
  }
  return result;
}

/** @type {(a: Names, b: Names) => number} */
export const byName = (a, b) => fullName(a).localeCompare(fullName(b)) || (a.node ?? "").localeCompare(b.node ?? "");

/**
 * A dedupe key for a list.
 * @param {Maybe<string>} key
 */
export const shortKey = (key) => key && (key.length > 40 ? `${key.slice(0, 39)}…` : key);

/**
 * The name of a filter of hooks in words. `since` and `until` refer to the arrival of a hook, not to its delivery.
 * @param {string} name
 */
export const filterName = (name) => (name === "since" || name === "until" ? `received ${name}` : words(name));

/**
 * A filter as a sentence.
 * @param {Query} filter
 */
export function describeFilter(filter) {
  const parts = Object.entries(filter).map(
    ([key, value]) => `${filterName(key)} ${typeof value === "number" ? localTime(value) : value}`,
  );
  const text = parts.length ? `Filter: ${parts.join(", ")}.` : "No filter is set.";
  return filter.tenant ? text : `${text} This covers all tenants.`;
}

/**
 * The sources or sinks of some rows, as a sentence.
 * @param {Names[]} items
 */
export function describeRows(items) {
  return `Selected from ${[...new Set(items.map(fullName))].sort().join(", ")}.`;
}

/**
 * Indents JSON and returns other text unchanged. Only whitespace changes: printing the parsed value would round
 * large numbers and drop repeated keys.
 * @param {string} text
 */
export function indentJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    switch (token) {
      case "{":
      case "[":
        depth += 1;
        return token + newline();
      case "}":
      case "]":
        depth -= 1;
        return newline() + token;
      case ",":
        return token + newline();
      case ":":
        return ": ";
      default:
        return token.trim();
    }
  });
}

/**
 * Rows of an offset and 16 bytes.
 * @param {Uint8Array} data
 */
export function hexDump(data) {
  const rows = [];
  for (let at = 0; at < data.length; at += 16) {
    const row = Array.from(data.subarray(at, at + 16), (byte) => byte.toString(16).padStart(2, "0"));
    rows.push(`${at.toString(16).padStart(6, "0")}  ${row.join(" ")}`);
  }
  return rows.join("\n");
}
