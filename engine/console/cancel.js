// Turns waiting deliveries into dead letters.

import { send } from "./api.js";
import { number } from "./format.js";
import { confirmAction, toast } from "./widgets.js";

const EFFECT =
  "They become dead letters, unless a running attempt succeeds. Until you replay or purge them, " +
  "they fail the daily check, and can block their group at an ordered sink.";

/** @param {number} count */
const deliveries = (count) => `${number(count)} ${count === 1 ? "delivery" : "deliveries"}`;

/**
 * Repeats each request until it has covered all hooks, and adds up the responses.
 * @param {object[]} selections
 * @param {object} options
 */
async function request(selections, options) {
  const sum = { matched: 0, running: 0, cancelled: 0, until: 0, unanswered: new Set() };
  for (const selection of selections) {
    /** @type {string | undefined} */
    let cursor;
    do {
      /** @type {Api["Cancellation"]} */
      const result = await send("POST", "hooks/cancel", { ...selection, ...options, cursor });
      sum.matched += result.matched;
      sum.running += result.running;
      sum.cancelled += result.cancelled;
      sum.until = Math.max(sum.until, result.until ?? 0);
      for (const { node } of result.scope?.unanswered ?? []) sum.unanswered.add(node);
      cursor = result.next ?? undefined;
    } while (cursor);
  }
  return sum;
}

/**
 * Counts the selected deliveries, and cancels them after confirmation.
 * @param {Context} context
 * @param {object[]} selections
 * @param {string} scope
 */
export async function cancel(context, selections, scope) {
  const { matched, until } = await request(selections, { dry_run: true });
  if (!matched) {
    toast("No waiting delivery matches.", "info");
    return true;
  }
  // The dialog's other button is "Cancel".
  if (!(await confirmAction("Stop", deliveries(matched), `${scope} ${EFFECT}`, "bad"))) return false;
  const { cancelled, running, unanswered } = await request(selections, { until });
  await context.refresh();
  if (unanswered.size)
    throw new Error(`The cancellation does not cover ${[...unanswered].join(", ")}. Repeat it later.`);
  toast([
    `Cancelled ${deliveries(cancelled)}.`,
    running > 0 && ` A running attempt ends first for ${deliveries(running)}.`,
  ]);
  return true;
}
