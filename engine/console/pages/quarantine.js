// Quarantined hooks, with release and delete.

import { get, queryString, send } from "../api.js";
import { Filters } from "../filters.js";
import { bytes, describeFilter, describeRows, fullName, plural } from "../format.js";
import { PagedList, pagesOf } from "../list.js";
import { PreviewPanel } from "../preview.js";
import { withTenant } from "../tenants.js";
import { button, code, confirmAction, heading, hookLink, time, toast } from "../widgets.js";
import { replayMatching, replaySelected } from "./replays.js";

/**
 * @param {Context} context
 * @param {Quarantined[]} items
 */
async function remove(context, items) {
  const consequence = `${describeRows(items)} This cannot be undone.`;
  if (!(await confirmAction("Delete", plural(items.length, "hook"), consequence, "bad"))) return false;
  /** @type {{ deleted: number }} */
  const { deleted } = await send("DELETE", `quarantine${queryString({ id: items.map(({ id }) => id).join() })}`);
  toast(`Deleted ${plural(deleted, "hook")}.`);
  await context.refresh();
  return true;
}

/**
 * Counts the matches of a filter and deletes them after confirmation.
 * @param {Context} context
 * @param {Query} entered
 */
async function removeMatching(context, entered) {
  const filter = await withTenant(entered);
  // Hooks that arrive while the dialog is open were not counted, so they are kept.
  /** @type {Status} */
  const { now } = await get("status");
  const selection = { ...filter, until: Math.min(now, Number(filter.until ?? now)) };
  /** @type {Api["DryRun"]} */
  const { matched, skipped, complete } = await send("POST", "replays", {
    kind: "quarantine",
    ...selection,
    dry_run: true,
  });
  const object = `${complete ? "" : "at least "}${plural(matched + skipped, "hook")}`;
  const valid = matched ? ` ${plural(matched, "hook")} would pass verification now.` : "";
  if (!(await confirmAction("Delete", object, `${describeFilter(filter)}${valid} This cannot be undone.`, "bad")))
    return false;
  let count = 0;
  for (let more = true; more; ) {
    /** @type {Api["QuarantinePurge"]} */
    const result = await send("DELETE", `quarantine${queryString(selection)}`);
    count += result.deleted;
    more = result.more;
  }
  toast(`Deleted ${plural(count, "hook")}.`);
  await context.refresh();
  return true;
}

/** @type {Page} */
export async function quarantine(context) {
  const filters = new Filters("quarantine", context, ["source", "tenant", "reason", "since", "until"]);
  const filter = filters.values;
  /** @type {import("../list.js").Action<Quarantined>[]} */
  const actions = [
    { label: "Release selected", style: "primary", run: (items) => replaySelected(context, "quarantine", items) },
    { label: "Delete selected…", style: "bad", run: (items) => remove(context, items) },
  ];
  const preview = new PreviewPanel(context);
  /** @type {PagedList<Quarantined>} */
  const list = new PagedList({
    load: pagesOf("quarantine", filter),
    columns: [
      ["Hook", hookLink],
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
    button(`Release ${scope}`, async () => (await replayMatching(context, "quarantine", filter)) && list.show([])),
    context.isAdmin &&
      button(`Delete ${scope}`, async () => (await removeMatching(context, filter)) && list.show([]), { class: "bad" }),
  ];
  const help = "Hooks that failed verification. Correct the secret first: a release verifies them again.";
  return [heading("Quarantine", help, bulk), filters.element, preview.beside(await list.show())];
}
