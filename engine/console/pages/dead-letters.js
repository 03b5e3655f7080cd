// Dead letters, with replay and purge.

import { pin, selectionsOf, withTenant } from "../actions.js";
import { h } from "../dom.js";
import { Filters } from "../filters.js";
import { describeFilter, describeRows, fullName, number, words } from "../format.js";
import { replayMatching, replaySelected } from "../jobs.js";
import { PagedList, pagesOf } from "../list.js";
import { MISMATCH, MISMATCH_HELP, MismatchChoice } from "../mismatches.js";
import { PreviewPanel } from "../preview.js";
import { purge } from "../purge.js";
import { button, card, code, heading, hookLink, link, small, time } from "../widgets.js";

const CAUSES_SHOWN = 10;

/** @param {DeadLetter[]} items */
const withMismatches = (items) => items.map((item) => ({ ...item, mismatch: item.reason === MISMATCH }));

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
    const verb = status === MISMATCH ? "Deliver" : "Replay";
    const options = { value: group, "aria-label": `${verb} ${text}` };
    const replay =
      context.canAct && sink && button(`${verb}…`, () => replayMatching(context, "dlq", selection), options);
    return h("div", { class: "row spread" }, link("dead-letters", selection, `${text} (${number(count)})`), replay);
  });
  const more = items.length > CAUSES_SHOWN && small(`The largest ${CAUSES_SHOWN} of ${number(items.length)} groups`);
  return lines.length > 0 && card("Causes", h("div", { class: "causes" }, lines), more);
}

/** @type {Page} */
export async function deadLetters(context) {
  const filters = new Filters("dead-letters", context, ["source", "sink", "tenant", "status", "since", "until"]);
  const filter = filters.values;
  const isOfMismatches = filter.status === MISMATCH;
  const [send, remove] = isOfMismatches ? ["Deliver", "Discard"] : ["Replay", "Purge"];
  /** @type {import("../list.js").Action<DeadLetter>[]} */
  const actions = [
    {
      label: isOfMismatches ? "Deliver selected…" : "Replay selected",
      style: "primary",
      run: (items) => replaySelected(context, "dlq", withMismatches(items)),
    },
    {
      label: `${remove} selected…`,
      style: "bad",
      run: (items) => purge(context, MismatchChoice.ofRows(withMismatches(items), selectionsOf), describeRows(items)),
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
      ["Failed", (item) => [time(item.died_at), small(["received ", time(item.received_at)])]],
      /** @type {Column<DeadLetter>} */ (preview.column),
    ],
    whenEmpty: filters.isSet ? "No dead letters match this filter." : "No dead letters.",
    actions: context.canAct ? actions.filter(({ style }) => context.isAdmin || style !== "bad") : [],
  });
  const purgeAll = async () => {
    const selection = await withTenant(context, filter);
    await purge(context, MismatchChoice.ofFilter(await pin(context, selection, true)), describeFilter(selection));
  };
  const scope = filters.isSet ? "all matching…" : "all…";
  const bulk = context.canAct && [
    button(`${send} ${scope}`, () => replayMatching(context, "dlq", filter)),
    context.isAdmin && button(`${remove} ${scope}`, purgeAll, { class: "bad" }),
  ];
  const help = isOfMismatches
    ? `${MISMATCH_HELP} Open one to compare it with the first hook.`
    : "Deliveries that a sink rejected, that ran out of attempts or that were cancelled, and mismatches, newest first.";
  const rows = await list.showFollowing(context);
  // Counting reads every dead letter, so it is repeated only when they have changed.
  /** @type {{ state?: string, items: Api["DeadLetterCause"][] }} */
  let last = { items: [] };
  const { status, since, until, ...names } = filter;
  const summary = await context.live(async ({ queue, counters }) => {
    const state = [context.actionCount(), queue.dead, counters.dead_lettered].join();
    if (state !== last.state && !(status || since || until)) {
      // The list has the same filter, and shows its error.
      /** @type {Api["DeadLetterCauses"] | null} */
      const found = await context.get("dlq/causes", names).catch(() => null);
      last = { items: found?.items ?? [], state: found ? state : undefined };
    }
    return causes(context, last.items);
  });
  return [
    heading(isOfMismatches ? "Mismatches" : "Dead letters", help, bulk),
    filters.element,
    summary,
    preview.beside(rows),
  ];
}
