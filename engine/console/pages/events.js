// The history of hooks, with search, live mode, resend and erase.

import { get, send } from "../api.js";
import { fill, h, patch } from "../dom.js";
import { Filters } from "../filters.js";
import { bytes, fullName, plural, shortKey, words } from "../format.js";
import { PAGE_SIZE, PagedList } from "../list.js";
import { PreviewPanel } from "../preview.js";
import { withTenant } from "../tenants.js";
import { badge, button, code, confirmAction, heading, link, navigate, notice, small, time, toast } from "../widgets.js";
import { replayMatching } from "./replays.js";

/** A page is shown when it is full, or after this time. */
const SEARCH_MS = 5000;
/** The most hooks that one erasure takes. */
const ERASE_MAX = 1000;
/** The limit of one request. */
const ERASE_IDS_MAX = 100;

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
  ["State", (event) => badge(event.state)],
  ["Source", fullName],
  ["Result", resultOf],
  ["Size", (event) => h("span", { class: "nowrap" }, bytes(event.size))],
  ["Received", (event) => time(event.received_at)],
];

/**
 * Erases hooks after confirmation.
 * @param {Context} context
 * @param {(HookSummary & { state: string })[]} items
 */
export async function erase(context, items) {
  const consequence =
    "Deliveries to all sinks end, and the node never shows or resends the content again. " +
    "Its bytes remain in the archive and on brokers until they expire. This cannot be undone.";
  const object = plural(items.length, "hook");
  const labels = items.map(({ tenant, source, state }) => `${tenant ?? "-"}/${source ?? "-"}, ${words(state)}`);
  const counts = [...new Set(labels)]
    .sort()
    .map((label) => h("li", {}, `${label}: ${plural(labels.filter((other) => other === label).length, "hook")}`));
  if (!(await confirmAction("Erase", object, [h("ul", {}, counts), h("p", {}, consequence)], "bad"))) return false;
  /** @type {Set<string>} */
  const unanswered = new Set();
  const left = new Set(items.map(({ id }) => id));
  for (let at = 0; at < items.length; at += ERASE_IDS_MAX) {
    /** @type {Api["Erasure"]} */
    const { scope, ids } = await send("POST", "erasures", {
      ids: items.slice(at, at + ERASE_IDS_MAX).map(({ id }) => id),
      batches: false,
    });
    for (const id of ids) left.delete(id);
    for (const { node } of scope?.unanswered ?? []) unanswered.add(node);
  }
  const missing = [...unanswered].join(", ");
  if (missing) throw new Error(`The erasure is incomplete, because it does not cover ${missing}. Repeat it later.`);
  if (left.size) throw new Error(`Not found, and so not erased: ${plural(left.size, "hook")}.`);
  toast(`Erased ${object}.`);
  await context.refresh();
  return true;
}

/**
 * Repeats a search until it has a full page, has reached the end of the history, or has taken `timeoutMs`.
 * @param {Query} filter
 * @param {Maybe<string>} cursor
 * @param {number} timeoutMs
 * @param {number} [size] of a full page
 */
async function search(filter, cursor, timeoutMs, size = PAGE_SIZE) {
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
      notice(
        "warn",
        `A filter could not be evaluated for ${plural(unevaluated, "hook")}.`,
        ["These hooks are not listed.", ...undecided.map(({ id, reason }) => `${id}: ${reason}.`)].join(" "),
      ),
  ];
}

/** @type {Page} */
export async function events(context) {
  const { params, canAct, isAdmin: canErase, status } = context;
  const isLive = params.live === "true";
  const names = ["source", "event_type", "state", "status", "sink", "tenant", "since", "until"];
  const rare = ["delivered_since", "delivered_until", "outcome", "group", "batch", "reason", "key"];
  const ofContent = ["field", "where"].filter((name) => canAct || params[name]);
  const filters = new Filters("events", context, [...names, ...rare, ...ofContent], { live: isLive }, [
    ...rare,
    "field",
  ]);
  const preview = new PreviewPanel(context);
  const notes = h("div", { class: "live" });
  /** @type {import("../list.js").Action<HookEvent>[]} */
  const actions = [
    {
      label: "Resend selected…",
      style: "primary",
      run: (items) => replayMatching(context, "events", params.sink ? { sink: params.sink } : {}, items),
    },
    { label: "Erase selected…", style: "bad", run: (items) => erase(context, items) },
  ];
  /** @type {PagedList<HookEvent>} */
  const list = new PagedList({
    load: async (cursor) => {
      if (!isLive) fill(notes, null);
      const page = await search(filters.values, cursor, isLive ? 0 : SEARCH_MS);
      patch(notes, warnings(page));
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
    columns: [...COLUMNS, preview.column],
    whenEmpty: filters.isSet ? "No events match this filter." : "No hooks have arrived yet.",
    // Rows that move cannot be selected.
    actions: canAct && !isLive ? actions.filter(({ style }) => canErase || style !== "bad") : [],
  });
  const toggle = () => navigate("events", { ...params, live: !isLive });
  const resendAll = async () => (await replayMatching(context, "events", filters.values)) && list.show([]);
  const eraseAll = async () => {
    const filter = await withTenant(filters.values);
    const found = await search({ ...filter, purpose: "erase" }, null, Infinity, ERASE_MAX);
    if (found.items.length) {
      if (!(await erase(context, found.items))) return;
      await list.show([]);
    }
    if (found.next) throw new Error("More hooks may match. Erase again to continue.");
    if (!found.complete || warnings(found).some(Boolean)) {
      const causes = found.undecided.slice(0, 1).map(({ id, reason }) => ` Hook ${id}: ${reason}.`);
      throw new Error(`The search was incomplete, so matching hooks may remain.${causes.join("")}`);
    }
    if (!found.items.length) toast("Nothing matches.", "info");
  };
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
  const rows = await (isLive ? list.showLive(context) : list.show());
  return [heading("Events", since, controls), filters.element, notes, preview.beside(rows)];
}
