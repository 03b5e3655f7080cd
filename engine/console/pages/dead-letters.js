// Dead letters, with replay and purge.

import { get, send } from "../api.js";
import { h } from "../dom.js";
import { Filters } from "../filters.js";
import { describeFilter, describeRows, fullName, number, plural, words } from "../format.js";
import { PagedList, pagesOf } from "../list.js";
import { PreviewPanel } from "../preview.js";
import { withTenant } from "../tenants.js";
import { button, card, code, confirmAction, heading, hookLink, link, small, time, toast } from "../widgets.js";
import { replayMatching, replaySelected, selectionsOf } from "./replays.js";

const CAUSES_SHOWN = 10;

/**
 * Repeats each purge request until it has covered the queue. Returns the number of matches.
 * @param {object[]} selections
 * @param {boolean} isDryRun
 */
async function purgeRequests(selections, isDryRun) {
  let count = 0;
  for (const selection of selections) {
    /** @type {string | undefined} */
    let cursor;
    do {
      /** @type {{ purged: number, matched: number, next: string | null }} */
      const result = await send("POST", "dlq/purge", { ...selection, dry_run: isDryRun, cursor });
      count += isDryRun ? result.matched : result.purged;
      cursor = result.next ?? undefined;
    } while (cursor);
  }
  return count;
}

/**
 * Counts the selected dead letters and purges them after confirmation.
 * @param {Context} context
 * @param {object[]} selections
 * @param {string} scope
 */
async function purge(context, selections, scope) {
  const object = plural(await purgeRequests(selections, true), "dead letter");
  if (!(await confirmAction("Purge", object, `${scope} Purged dead letters are permanently deleted.`, "bad")))
    return false;
  toast(`Purged ${plural(await purgeRequests(selections, false), "dead letter")}.`);
  await context.refresh();
  return true;
}

/**
 * The largest groups of dead letters with the same sink and cause, each with a replay.
 * @param {Context} context
 * @param {Api["DeadLetterCause"][]} items
 */
function causes(context, items) {
  const largest = items.sort((a, b) => b.count - a.count).slice(0, CAUSES_SHOWN);
  const lines = largest.map(({ tenant, source, sink, status, count, group }) => {
    const selection = { tenant, source, sink, status };
    const text = `${fullName(selection)}: ${/^\d+$/.test(status) ? `HTTP ${status}` : words(status)}`;
    const options = { value: group, "aria-label": `Replay ${text}` };
    const replay =
      context.canAct && sink && button("Replay…", () => replayMatching(context, "dlq", selection), options);
    return h("div", { class: "row spread" }, link("dead-letters", selection, `${text} (${number(count)})`), replay);
  });
  const more = items.length > CAUSES_SHOWN && small(`The largest ${CAUSES_SHOWN} of ${number(items.length)} groups`);
  return lines.length > 0 && card("Causes", h("div", { class: "causes" }, lines), more);
}

/** @type {Page} */
export async function deadLetters(context) {
  const filters = new Filters("dead-letters", context, ["source", "sink", "tenant", "status", "since", "until"]);
  const filter = filters.values;
  /** @type {import("../list.js").Action<DeadLetter>[]} */
  const actions = [
    { label: "Replay selected", style: "primary", run: (items) => replaySelected(context, "dlq", items) },
    {
      label: "Purge selected…",
      style: "bad",
      run: (items) => purge(context, selectionsOf(items), describeRows(items)),
    },
  ];
  const preview = new PreviewPanel(context);
  /** @type {PagedList<DeadLetter>} */
  const list = new PagedList({
    load: pagesOf("dlq", { ...filter, details: true }),
    columns: [
      ["Hook", (item) => [hookLink(item), item.decision && small("decision")]],
      ["Sink", fullName],
      ["Cause", (item) => [words(item.last_failure ?? item.reason), small(code(item.response || item.error))]],
      ["Attempts", (item) => number(Math.max(item.requests ?? 0, item.attempts))],
      ["Failed", (item) => time(item.died_at)],
      preview.column,
    ],
    whenEmpty: filters.isSet ? "No dead letters match this filter." : "No dead letters.",
    actions: context.canAct ? actions.filter(({ style }) => context.isAdmin || style !== "bad") : [],
  });
  const purgeAll = async () => {
    // Hooks that arrive while the dialog is open were not counted, so they are kept.
    /** @type {Status} */
    const { now } = await send("GET", "status");
    const selection = await withTenant(filter);
    const until = Math.min(now, Number(filter.until ?? now));
    if (await purge(context, [{ ...selection, until }], describeFilter(selection))) await list.show([]);
  };
  const scope = filters.isSet ? "all matching…" : "all…";
  const bulk = context.canAct && [
    button(`Replay ${scope}`, async () => (await replayMatching(context, "dlq", filter)) && list.show([])),
    context.isAdmin && button(`Purge ${scope}`, purgeAll, { class: "bad" }),
  ];
  const help = "Deliveries that a sink rejected, that ran out of attempts or that were cancelled, newest first.";
  const rows = await list.show();
  // Counting reads every dead letter, so it is repeated only when their number changes.
  /** @type {{ dead?: number, items: Api["DeadLetterCause"][] }} */
  let last = { items: [] };
  const { status, since, until, ...names } = filter;
  const summary = await context.live(async ({ queue: { dead } }) => {
    if (dead !== last.dead && !(status || since || until)) last = { ...(await get("dlq/causes", names)), dead };
    return causes(context, last.items);
  });
  return [heading("Dead letters", help, bulk), filters.element, summary, preview.beside(rows)];
}
