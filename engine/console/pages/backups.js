// The state of each backup store.

import { act } from "../actions.js";
import { h } from "../dom.js";
import { bytes, duration, number } from "../format.js";
import { badge, button, card, code, empty, facts, heading, markdown, notice, table, time } from "../widgets.js";

/** @type {Column<Api["KeptBackup"]>[]} */
const COLUMNS = [
  ["Number", (item) => String(item.backup)],
  ["Taken", (item) => (item.unusable ? h("span", { class: "bad" }, item.unusable) : time(item.began_at))],
  ["Hooks", (item) => number(item.hooks)],
  ["Size", (item) => bytes(item.bytes)],
];

/**
 * @param {string} title
 * @param {BackupStore} store
 * @param {Maybe<BackupStore>} listed the same store with its backups
 */
function storeCard(title, { place, backup, running, newest, last }, listed) {
  const values = {
    Location: code(place),
    "Newest backup": newest ? [`Number ${newest.backup}, `, time(newest.began_at)] : "None",
    Age: newest && duration(newest.age_ms),
    "Last run": last && [time(last.ended_at), " ", badge(last.failed ? "failed" : "ok")],
    Error: last?.failed && markdown(last.failed.text),
    Duration: last && duration(last.ended_at - last.began_at),
    Copied: last && !last.failed && `${bytes(last.bytes_sent)} of ${bytes(last.bytes)}`,
  };
  const kept = listed?.kept
    ? table(listed.kept, COLUMNS, "The store has no backup of this node.")
    : empty(`The backups cannot be listed. ${listed?.kept_error ?? ""}`);
  return card(title, [facts(values), kept], badge(running ? "running" : last?.failed ? "failed" : backup));
}

/** @type {Page} */
export function backups(context) {
  /** @type {BackupStore | null} */
  let listed = null;
  /** @param {Maybe<BackupStore>} primary */
  const runsOf = (primary) => [primary?.runs_ended, primary?.secondary?.runs_ended].join();
  const start = () =>
    act(context, async () => {
      await context.send("POST", "backups", {});
      return { text: "Started a backup." };
    });
  return context.live(async (status) => {
    /** @type {BackupStore} */
    const primary = await context.get("backups");
    // A list reads the stores, so it is repeated only after a run.
    if (runsOf(listed) !== runsOf(primary)) listed = await context.get("backups", { kept: true }).catch(() => null);
    const action = context.canAct && primary.enabled && button("Back up now", start, { class: "primary" });
    const stores = [
      storeCard("Primary store", primary, listed),
      primary.secondary && storeCard("Secondary store", primary.secondary, listed?.secondary),
    ];
    return [
      heading(status.nodes ? `Backups of ${status.instance}` : "Backups", status.at_risk, action),
      primary.enabled
        ? h("div", { class: "grid" }, stores)
        : notice("warn", "Backups are disabled.", "Set backup.enabled and backup.store, then restart the node."),
    ];
  });
}
