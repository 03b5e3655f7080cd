// Quarantined hooks, with release and delete.

import { act, confirmCount, pin, withTenant } from "../actions.js";
import { queryString } from "../api.js";
import { h } from "../dom.js";
import { Filters } from "../filters.js";
import { bytes, describeFilter, describeRows, fullName, plural, sum } from "../format.js";
import { dryRun, replayMatching, replaySelected } from "../jobs.js";
import { PagedList, pagesOf } from "../list.js";
import { PreviewPanel } from "../preview.js";
import { button, code, heading, hookLink, small, time } from "../widgets.js";

/**
 * Counts the matches of a filter, or the given hooks, and deletes them after confirmation.
 * @param {Context} context
 * @param {Query} entered
 * @param {Quarantined[]} [items]
 */
async function remove(context, entered, items) {
  const [filter, ids] = [await withTenant(context, entered), items?.map(({ id }) => id)];
  const selection = items ? filter : await pin(context, filter);
  const isConfirmed = await confirmCount(context, "Delete", "bad", async () => {
    const response = await dryRun(context, "quarantine", { ...selection, ids });
    const { matched, skipped, complete } = response;
    const valid = matched ? ` ${plural(matched, "hook")} would pass verification now.` : "";
    const details = h(
      "p",
      {},
      `${items ? describeRows(items) : describeFilter(filter)}${valid} This cannot be undone.`,
    );
    const total = matched + skipped;
    return { total, object: plural(total, "hook"), isPartial: !complete, details, responses: [response] };
  });
  if (!isConfirmed) return;
  await act(context, async () => {
    /** @type {Api["QuarantinePurge"][]} */
    const responses = [];
    do responses.push(await context.send("DELETE", `quarantine${queryString({ ...selection, id: ids?.join() })}`));
    while (responses.at(-1)?.more);
    return { text: `Deleted ${plural(sum(responses, "deleted"), "hook")}.`, responses };
  });
}

/** @type {Page} */
export async function quarantine(context) {
  const filters = new Filters("quarantine", context, ["source", "tenant", "reason", "since", "until"]);
  const filter = filters.values;
  /** @type {import("../list.js").Action<Quarantined>[]} */
  const actions = [
    { label: "Release selected", style: "primary", run: (items) => replaySelected(context, "quarantine", items) },
    { label: "Delete selected…", style: "bad", run: (items) => remove(context, {}, items) },
  ];
  const preview = new PreviewPanel(context);
  /** @type {PagedList<Quarantined>} */
  const list = new PagedList({
    load: pagesOf("quarantine", filter),
    columns: [
      ["Hook", (item) => [hookLink(item), small(item.event_type)]],
      ["Source", fullName],
      ["Reason", (item) => code(item.reason)],
      ["Size", (item) => bytes(item.size)],
      ["Received", (item) => time(item.received_at)],
      /** @type {Column<Quarantined>} */ (preview.column),
    ],
    whenEmpty: filters.isSet ? "No hooks match this filter." : "No quarantined hooks.",
    actions: context.canAct ? actions.filter(({ style }) => context.isAdmin || style !== "bad") : [],
  });
  const scope = filters.isSet ? "all matching…" : "all…";
  const bulk = context.canAct && [
    button(`Release ${scope}`, () => replayMatching(context, "quarantine", filter)),
    context.isAdmin && button(`Delete ${scope}`, () => remove(context, filter), { class: "bad" }),
  ];
  const help = "Hooks that failed verification. Correct the secret first: a release verifies them again.";
  return [
    heading("Quarantine", help, bulk),
    filters.element,
    preview.beside(await list.showFollowing(context, () => false)),
  ];
}
