// Erases hooks, after showing each of them.

import { act, confirmCount } from "./actions.js";
import { h } from "./dom.js";
import { fullName, plural, shortKey, words } from "./format.js";
import { code, notice, small, table, time } from "./widgets.js";

/** The limit of one request. */
const IDS_MAX = 100;
const CONSEQUENCE =
  "Deliveries to all sinks end, and the node never shows or resends the content again. " +
  "Its bytes remain in the archive and on brokers until they expire. This cannot be undone.";

/** @typedef {HookSummary & { state: string, event_type?: Maybe<string> }} Erasable */

/** @type {Column<Erasable>[]} */
const COLUMNS = [
  ["Hook", ({ id, event_type, dedupe_key }) => [code(id), small([event_type, shortKey(dedupe_key)].join(" ").trim())]],
  ["Source", fullName],
  ["Received", (item) => time(item.received_at)],
];

/**
 * Returns whether the erasure was confirmed.
 * @param {Context} context
 * @param {Erasable[]} items
 * @param {string | false} [remainder] says that other matching hooks may remain
 */
export async function erase(context, items, remainder = false) {
  const groups = Map.groupBy(
    items,
    ({ tenant, source, state, mismatch }) =>
      `${tenant ?? "-"}/${source ?? "-"}, ${mismatch ? "mismatch" : words(state)}`,
  );
  const counts = [...groups].map(([label, { length }]) => `${label}: ${plural(length, "hook")}`).sort();
  const details = [
    h(
      "ul",
      {},
      counts.map((text) => h("li", {}, text)),
    ),
    h("div", { class: "matches", tabindex: 0, role: "group", "aria-label": "Hooks" }, table(items, COLUMNS, "")),
    remainder && notice("warn", remainder),
    h("p", {}, CONSEQUENCE),
  ];
  const count = { total: items.length, object: plural(items.length, "hook"), details };
  if (!(await confirmCount(context, "Erase", "bad", () => count))) return false;
  await act(context, async () => {
    /** @type {Api["Erasure"][]} */
    const responses = [];
    for (let at = 0; at < items.length; at += IDS_MAX) {
      const ids = items.slice(at, at + IDS_MAX).map(({ id }) => id);
      responses.push(await context.send("POST", "erasures", { ids, batches: false }));
    }
    const erased = new Set(responses.flatMap(({ ids }) => ids));
    const left = items.filter(({ id }) => !erased.has(id)).length;
    const batches = new Set(responses.flatMap(({ whole_batches }) => whole_batches).filter((id) => !erased.has(id)));
    const shortfall = [
      left > 0 && `Not found, and so not erased: ${plural(left, "hook")}.`,
      batches.size > 0 && `These whole batches still have an erased element: ${[...batches].join(", ")}.`,
      remainder,
    ];
    const text = `Erased ${plural(items.length - left, "hook")}.`;
    return { text, responses, shortfall: shortfall.filter(Boolean).join(" ") };
  });
  return true;
}
