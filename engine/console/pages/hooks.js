// Lists of hooks: search results, recent attempts and waiting deliveries.

import { pin, selectionsOf, withTenant } from "../actions.js";
import { ApiError, get, path } from "../api.js";
import { cancel } from "../cancel.js";
import { fill, h } from "../dom.js";
import { Filters } from "../filters.js";
import { isWaiting } from "../follow.js";
import { describeFilter, describeRows, duration, fullName, number, words } from "../format.js";
import { PagedList, slicePage } from "../list.js";
import { badge, button, buttonLink, code, heading, hookLink, href, notice, row, small, time } from "../widgets.js";

const HOOK_ID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i;
/** These lists have no cursor, so this many items are loaded and paged in the browser. */
const ITEMS_MAX = 500;

/** @type {Column<Attempt>[]} */
const ATTEMPT_COLUMNS = [
  ["Hook", hookLink],
  ["Time", (event) => [event.within_ms ? "about " : null, time(event.at)]],
  ["Sink", fullName],
  ["Result", (event) => badge(event.result)],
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
 * Pages through a snapshot that is taken when the first page loads, at a reload, and after an action.
 * @template T
 * @param {Context} context
 * @param {string} target
 * @param {Query} filter
 * @param {(item: T) => boolean} [keep]
 * @returns {(cursor?: string, until?: number) => Promise<Paged<T>>}
 */
function snapshotOf(context, target, filter, keep = () => true) {
  /** @type {Paged<T> | null} */
  let snapshot = null;
  context.onAction(() => (snapshot = null));
  return async (cursor, until) => {
    if (!cursor || until || !snapshot) {
      snapshot = /** @type {Paged<T>} */ (await get(target, { ...filter, limit: ITEMS_MAX }));
    }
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
    load: snapshotOf(context, "history", names, keep),
    columns: ATTEMPT_COLUMNS,
    whenEmpty: "No recent attempt matches.",
  });
  const help = `The last ${ITEMS_MAX} delivery attempts since the node started, newest first.`;
  return [heading("Activity", help), filters.element, await list.show()];
}

/** @type {Page} */
export async function waiting(context) {
  const filters = new Filters("waiting", context, ["source", "sink", "tenant"]);
  /** @type {(cursor?: string, until?: number) => Promise<Paged<Waiting>>} */
  const load = snapshotOf(context, "hooks", { ...filters.values, details: true });
  const list = new PagedList({
    load,
    columns: [
      ["Hook", hookLink],
      ["Sink", fullName],
      ["Waits for", (item) => words(item.waits_for)],
      ["Attempts", (item) => number(Math.max(item.requests ?? 0, item.attempts))],
      ["Received", (item) => time(item.received_at)],
      ["Due", (item) => ((item.due_at ?? Infinity) <= context.status.now ? "due" : time(item.due_at))],
    ],
    whenEmpty: filters.isSet ? "No deliveries match this filter." : "No deliveries are waiting.",
    actions: context.canAct
      ? [
          {
            label: "Cancel selected…",
            style: "bad",
            run: (items) => cancel(context, selectionsOf(items), describeRows(items)),
          },
        ]
      : [],
  });
  const cancelAll = async () => {
    const filter = await withTenant(context, filters.values);
    await cancel(context, [await pin(context, filter)], describeFilter(filter));
  };
  const bulk = context.canAct && filters.isSet && button("Cancel all matching…", cancelAll, { class: "bad" });
  return [
    heading("Waiting", `The ${ITEMS_MAX} oldest unfinished deliveries.`, bulk),
    filters.element,
    await list.showFollowing(context),
  ];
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

/**
 * Whether the list of events may have a hook for this filter.
 * @param {Query} filter
 */
async function mayHaveEvents(filter) {
  try {
    /** @type {Api["Events"]} */
    const page = await get("events", { ...filter, limit: 1 });
    return page.items.length > 0 || !!page.next;
  } catch (error) {
    // No source has an indexed field, or none can have this value.
    if (error instanceof ApiError && error.status === 400) return false;
    throw error;
  }
}

/** @type {Page} */
export async function search(context) {
  const filters = new Filters("search", context, ["id", "source", "tenant"]);
  const filter = /** @type {Record<string, string>} */ (filters.values);
  const warning = h("div", { class: "live" });
  let isPassedOn = false;
  const list = new PagedList({
    load: async () => {
      const result = await find(filter);
      const { id = "", source, tenant } = filter;
      const hasEvents = !!id && !!context.status.history;
      const [byField, byText] = [
        { field: `*=${id}`, source, tenant },
        { text: id, source, tenant },
      ];
      const hasField = hasEvents && context.canAct && (await mayHaveEvents(byField));
      isPassedOn = hasEvents && context.canAct && !!result.complete && !result.items.length && context.isOpen();
      if (isPassedOn) location.replace(href("events", hasField ? byField : byText));
      const isIncomplete = result.complete === false;
      fill(warning, [
        isIncomplete &&
          notice("warn", "The search was incomplete.", "It reached a limit, or could not read everything."),
        hasEvents &&
          row(
            isIncomplete && buttonLink("events", { key: id, source, tenant }, "Continue the search"),
            hasField && buttonLink("events", byField, "Search the indexed fields"),
            context.canAct && buttonLink("events", byText, "Search the bodies for this text"),
          ),
      ]);
      return result;
    },
    columns: [
      ["Hook", hookLink],
      ["Source", fullName],
      ["State", (story) => badge(story.state)],
      ["Received", (story) => time(story.received_at)],
      ["Deliveries", (story) => story.deliveries.map(({ sink, outcome }) => `${sink}: ${outcome}`).join(", ")],
    ],
    whenEmpty: "No hook has this id. Another node may have received it, or the record has expired.",
  });
  const help = `Finds a hook id, or the event id that a source uses as its dedupe key. ${
    context.canAct
      ? "Without a match, it searches the indexed fields and then the bodies."
      : "Your role cannot search the bodies."
  }`;
  const rows = await list.showFollowing(context, isWaiting);
  return [
    heading("Search", help),
    filters.element,
    isPassedOn ? notice("info", "Searching the bodies…") : [warning, rows],
  ];
}
