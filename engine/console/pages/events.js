// The history of hooks, with search, live mode, resend and erase.

import { receivedBy, withTenant } from "../actions.js";
import { fill, h, patch } from "../dom.js";
import { erase } from "../erase.js";
import { Filters } from "../filters.js";
import { isWaiting } from "../follow.js";
import { bytes, fullName, plural, shortKey, words } from "../format.js";
import { replayMatching } from "../jobs.js";
import { PAGE_SIZE, PagedList } from "../list.js";
import { PreviewPanel } from "../preview.js";
import { badge, button, code, heading, link, markdown, navigate, notice, small, time, toast } from "../widgets.js";

/** A page is shown when it is full, or after this time. */
const SEARCH_MS = 5000;
/** The most hooks that one erasure takes. */
const ERASE_MAX = 1000;

/**
 * A link to a hook that is named by its event type, above its key or id.
 * @param {HookEvent} event
 */
export function eventLink({ id, event_type, dedupe_key, state, path, decided_by }) {
  if (state === "refused") return [link("hook", { id }, "Refused request"), small(path)];
  const detail = decided_by ? "decision" : (shortKey(dedupe_key) ?? (event_type && id));
  return [link("hook", { id }, event_type ?? code(id)), small(detail)];
}

/** @param {HookEvent} event */
function resultOf({ deliveries, reason, client }) {
  if (!deliveries.length) return reason && [words(reason), small(client && `from ${client}`)];
  return deliveries.map(({ sink, outcome, attempts, last_status, last_failure }) => {
    const last = last_status ? `HTTP ${last_status}` : last_failure && words(last_failure);
    const details = [outcome !== "delivered" && outcome, last, attempts > 1 && plural(attempts, "attempt")];
    return h("div", {}, sink, " ", h("span", { class: "muted" }, details.filter(Boolean).join(", ")));
  });
}

/** @type {Column<HookEvent>[]} */
const COLUMNS = [
  ["Event", eventLink],
  ["State", (event) => [badge(event.state), event.mismatch && small("mismatch")]],
  ["Source", fullName],
  ["Result", resultOf],
  ["Size", (event) => h("span", { class: "nowrap" }, bytes(event.size))],
  ["Received", (event) => time(event.received_at)],
];

/**
 * Repeats a search until it has a full page, has reached the end of the history, or has taken `timeoutMs`.
 * @param {Context} context
 * @param {Query} filter
 * @param {Maybe<string>} cursor
 * @param {number} timeoutMs
 * @param {number} [size] of a full page
 */
async function search({ get }, filter, cursor, timeoutMs, size = PAGE_SIZE) {
  const deadline = performance.now() + timeoutMs;
  /** @type {Api["Events"]} */
  const all = {
    items: [],
    next: cursor ?? null,
    complete: true,
    damaged: 0,
    unevaluated: 0,
    kept_since: null,
    departed: [],
    undecided: [],
    other_writers: [],
    unindexed_sources: [],
  };
  do {
    /** @type {Api["Events"]} */
    const page = await get("events", { ...filter, cursor: all.next, limit: size - all.items.length });
    all.items.push(...page.items);
    all.complete &&= !page.scope?.unanswered.length;
    all.damaged += page.damaged;
    all.unevaluated += page.unevaluated;
    all.undecided = [...all.undecided, ...(page.undecided ?? [])].slice(0, 5);
    all.other_writers = [...new Set([...all.other_writers, ...(page.other_writers ?? [])])];
    all.departed = [...new Set([...all.departed, ...(page.departed ?? [])])];
    all.unindexed_sources = page.unindexed_sources ?? [];
    if (page.archive_error) all.archive_error = page.archive_error;
    all.next = page.next;
  } while (all.next && all.items.length < size && performance.now() < deadline);
  return all;
}

/** @param {Api["Events"]} page */
function warnings({ items, next, damaged, unevaluated, undecided, departed, other_writers, archive_error }) {
  return [
    !!next &&
      items.length < PAGE_SIZE &&
      notice("info", "The search is not finished.", "Next continues with older events."),
    damaged > 0 && notice("warn", "Some events may be missing.", `The history has ${plural(damaged, "damaged part")}.`),
    !!archive_error && notice("warn", "The archive was not searched.", archive_error),
    departed.length > 0 &&
      notice("warn", "Some events may be missing.", `These nodes have left the fleet: ${departed.join(", ")}.`),
    other_writers.length > 0 &&
      notice("info", "The archived hooks of other nodes were not searched.", other_writers.join(", ")),
    unevaluated > 0 &&
      notice("warn", `A filter could not be evaluated for ${plural(unevaluated, "hook")}.`, [
        "These hooks are not listed, and may match.",
        undecided.map(({ id, reason }) => [" ", link("hook", { id }, id), markdown(`: ${reason}.`)]),
      ]),
  ];
}

/**
 * Names the sources that a search of an indexed field has left out.
 * @param {Record<string, string>} params
 * @param {Api["Events"]} page
 */
function unindexed({ field = "", ...others }, { unindexed_sources }) {
  const bodies = link("events", { ...others, text: field.slice(field.indexOf("=") + 1) }, "Search the bodies");
  const text = ["Sources without this field in their index were not searched. ", bodies];
  return unindexed_sources.length > 0 && notice("warn", text, unindexed_sources.join(", "));
}

/**
 * Erases the first matches of a filter.
 * @param {Context} context
 * @param {Query} entered
 */
async function eraseMatching(context, entered) {
  const filter = await withTenant(context, entered);
  const found = await search(context, { ...filter, purpose: "erase" }, null, Infinity, ERASE_MAX);
  const cause = found.undecided.slice(0, 1).map(({ id, reason }) => ` Hook ${id}: ${reason}.`);
  const isIncomplete = !found.complete || warnings(found).some(Boolean);
  const remainder = [
    found.next && "More hooks may match. Erase again to continue.",
    isIncomplete && `The search was incomplete, so matching hooks may remain.${cause.join("")}`,
    found.unindexed_sources.length > 0 && `Not searched, for lack of the field: ${found.unindexed_sources.join(", ")}.`,
  ]
    .filter(Boolean)
    .join(" ");
  if (found.items.length) await erase(context, found.items, remainder);
  else toast(`Nothing matches. ${remainder}`, remainder ? "warn" : "info");
}

/** @type {Page} */
export async function events(context) {
  const { params, canAct, isAdmin: canErase, status } = context;
  const isLive = params.live === "true";
  const names = ["source", "event_type", "state", "status", "sink", "tenant", "since", "until"];
  const rare = ["delivered_since", "delivered_until", "outcome", "group", "batch", "reason", "key"];
  const ofContent = ["field", "text", "where"].filter((name) => canAct || params[name]);
  const filters = new Filters("events", context, [...names, ...rare, ...ofContent], { live: isLive }, [
    ...rare,
    "field",
  ]);
  const { sink } = filters.values;
  const preview = new PreviewPanel(context);
  const notes = h("div", { class: "live" });
  /** @type {import("../list.js").Action<HookEvent>[]} */
  const actions = [
    {
      label: "Resend selected…",
      style: "primary",
      run: (items) => replayMatching(context, "events", sink ? { sink } : {}, items),
    },
    { label: "Erase selected…", style: "bad", run: (items) => erase(context, items) },
  ];
  /** @type {PagedList<HookEvent>} */
  const list = new PagedList({
    load: async (cursor, until) => {
      if (!isLive && until === undefined) fill(notes, null);
      const page = await search(context, receivedBy(filters.values, until), cursor, isLive ? 0 : SEARCH_MS);
      patch(notes, [warnings(page), unindexed(params, page)]);
      filters.suggest(
        "event_type",
        page.items.map((event) => event.event_type),
      );
      filters.suggest(
        "source",
        page.items.map((event) => event.source),
      );
      return { ...page, complete: page.complete && !warnings(page).some(Boolean) };
    },
    columns: [...COLUMNS, /** @type {Column<HookEvent>} */ (preview.column)],
    whenEmpty: filters.isSet ? "No events match this filter." : "No hooks have arrived yet.",
    // Rows that move cannot be selected.
    actions: canAct && !isLive ? actions.filter(({ style }) => canErase || style !== "bad") : [],
  });
  const toggle = () => navigate("events", { ...params, live: !isLive });
  const resendAll = () => replayMatching(context, "events", filters.values);
  const eraseAll = () => eraseMatching(context, filters.values);
  const controls = [
    button("Live", toggle, { "aria-pressed": String(isLive) }),
    canAct && !params.key && button(filters.isSet ? "Resend all matching…" : "Resend all…", resendAll),
    canErase && filters.isSet && button("Erase all matching…", eraseAll, { class: "bad" }),
  ];
  const since = status.history && [
    "Hooks since ",
    time(status.history.kept_since),
    ", and a sample of refused requests.",
  ];
  const rows = await (isLive ? list.showLive(context) : list.showFollowing(context, isWaiting));
  return [heading("Events", since, controls), filters.element, notes, preview.beside(rows)];
}
