// Lists of hooks: search results, recent attempts and waiting deliveries.

import { get, path } from "../api.js";
import { fill, h } from "../dom.js";
import { Filters } from "../filters.js";
import { duration, fullName, number, words } from "../format.js";
import { PagedList, slicePage } from "../list.js";
import { badge, code, heading, hookLink, notice, small, time } from "../widgets.js";

const HOOK_ID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i;
/** These lists have no cursor, so this many items are loaded and paged in the browser. */
const ITEMS_MAX = 500;

/** @type {Column<Attempt>[]} */
const ATTEMPT_COLUMNS = [
  ["Hook", hookLink],
  ["Time", (event) => time(event.at)],
  ["Sink", fullName],
  ["Result", (event) => badge(event.result)],
  ["Attempt", (event) => number(event.attempt)],
  ["Duration", (event) => duration(event.duration_ms)],
  [
    "Response",
    (event) => [
      event.status ? `HTTP ${event.status}` : words(event.failure),
      small(code(event.response || event.error)),
    ],
  ],
];

/**
 * Pages through a snapshot that is taken when the first page loads.
 * @template T
 * @param {string} target
 * @param {Query} filter
 * @param {(item: T) => boolean} [keep]
 * @returns {(cursor?: string) => Promise<Paged<T>>}
 */
function snapshotOf(target, filter, keep = () => true) {
  /** @type {Paged<T>} */
  let snapshot = { items: [] };
  return async (cursor) => {
    if (!cursor) snapshot = await get(target, { ...filter, limit: ITEMS_MAX });
    return slicePage(snapshot.items.filter(keep), cursor);
  };
}

/** @type {Page} */
export async function activity(context) {
  const filters = new Filters("activity", context, ["source", "sink", "tenant", "result", "since", "until"]);
  const { result, since, until, ...names } = filters.values;
  /** @param {Attempt} event */
  const keep = (event) =>
    (!result || event.result === result) && event.at >= Number(since ?? 0) && event.at <= Number(until ?? Infinity);
  const list = new PagedList({
    load: snapshotOf("history", names, keep),
    columns: ATTEMPT_COLUMNS,
    whenEmpty: "No recent attempt matches.",
  });
  const help = `The last ${ITEMS_MAX} delivery attempts since the node started, newest first.`;
  return [heading("Activity", help), filters.element, await list.show()];
}

/** @type {Page} */
export async function waiting(context) {
  const filters = new Filters("waiting", context, ["source", "sink", "tenant"]);
  /** @type {PagedList<Waiting>} */
  const list = new PagedList({
    load: snapshotOf("hooks", { ...filters.values, details: true }),
    columns: [
      ["Hook", hookLink],
      ["Sink", fullName],
      ["Waits for", (item) => words(item.waits_for)],
      ["Attempts", (item) => number(item.attempts)],
      ["Received", (item) => time(item.received_at)],
      ["Due", (item) => time(item.due_at)],
    ],
    whenEmpty: filters.isSet ? "No deliveries match this filter." : "No deliveries are waiting.",
  });
  return [heading("Waiting", `The ${ITEMS_MAX} oldest unfinished deliveries.`), filters.element, await list.show()];
}

/**
 * Providers also use UUIDs as event ids, so an unknown hook id is tried as a dedupe key.
 * @param {Record<string, string>} filter
 * @returns {Promise<Paged<HookHistory>>}
 */
async function find({ id, source, tenant }) {
  if (!id) return { items: [] };
  if (HOOK_ID.test(id)) {
    /** @type {HookHistory} */
    const story = await get(path("hooks", id.toLowerCase(), "history"));
    if (story.found_in.length) return { items: [story] };
  }
  return get("search", { key: id, source, tenant });
}

/** @type {Page} */
export async function search(context) {
  const [filters, filter] = [new Filters("search", context, ["id", "source", "tenant"]), context.params];
  const warning = h("div", { class: "live" });
  const list = new PagedList({
    load: async () => {
      const result = await find(filter);
      const cause = "It reached a limit, or could not read everything. The command ankusa hook find has no time limit.";
      fill(warning, result.complete === false && notice("warn", "The search was incomplete.", cause));
      return result;
    },
    columns: [
      ["Hook", hookLink],
      ["Source", fullName],
      ["State", (story) => badge(story.state)],
      ["Received", (story) => time(story.received_at)],
      ["Deliveries", (story) => story.deliveries.map(({ sink, outcome }) => `${sink}: ${outcome}`).join(", ")],
    ],
    whenEmpty: "No hook was found. Another node may have received it, or the record has expired.",
  });
  const help = "Finds a hook id, or the event id that a source uses as its dedupe key.";
  return [heading("Search", help), filters.element, warning, await list.show()];
}
