// The audit log.

import { deliveries, flatten, localTime, plural, words } from "../format.js";
import { PagedList, pagesOf } from "../list.js";
import { badge, heading, small, time } from "../widgets.js";

const DETAILS_MAX = 6;
const DETAIL_LENGTH_MAX = 80;

/** @param {AuditEntry} entry */
function detailOf({ detail }) {
  const lines = flatten(detail).map(([key, value]) => {
    const isTime = /(since|until)$/.test(key) && /^\d{1,13}$/.test(value);
    return `${key && `${words(key)}: `}${isTime ? localTime(Number(value)) : value}`;
  });
  const shown = lines.slice(0, DETAILS_MAX);
  if (lines.length > DETAILS_MAX) shown.push(`and ${lines.length - DETAILS_MAX} more`);
  return shown.map((line) => small(line.length > DETAIL_LENGTH_MAX ? `${line.slice(0, DETAIL_LENGTH_MAX)}…` : line));
}

/** @param {AuditEntry} entry */
function effectOf({ action, changed_keys, affected, uncounted_nodes }) {
  const changes = changed_keys && (changed_keys.length ? `Changed: ${changed_keys.join(", ")}` : "No setting changed");
  if (typeof affected !== "number") return changes;
  const nouns = { "dlq.purge": "dead letter", "quarantine.purge": "hook" };
  const noun = Reflect.get(nouns, action);
  const count = noun ? `Deleted: ${plural(affected, noun)}` : `Turned into dead letters: ${deliveries(affected)}`;
  const gap = uncounted_nodes?.length && `Not counted on ${uncounted_nodes.join(", ")}, which did not answer`;
  return [changes, count, gap].filter(Boolean).join(". ");
}

/** @type {Page} */
export async function audit({ status }) {
  /** @type {PagedList<AuditEntry>} */
  const list = new PagedList({
    load: pagesOf("audit"),
    columns: [
      ["Time", (entry) => time(entry.at)],
      ["Action", (entry) => [entry.action, small(entry.resource)]],
      ["Tenant", (entry) => entry.tenant],
      ["Result", (entry) => badge(entry.result, "bad")],
      ["Actor", (entry) => [entry.actor, small(entry.remote_ip)]],
      ["Detail", (entry) => [effectOf(entry), detailOf(entry)]],
    ],
    whenEmpty: "No admin actions are recorded.",
  });
  const nodes = status.scope ? "all nodes" : status.instance;
  return [heading("Audit log", `Admin actions on ${nodes}, newest first.`), await list.show()];
}
