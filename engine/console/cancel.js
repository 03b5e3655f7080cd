// Turns waiting deliveries into dead letters.

import { act, confirmCount, postAll, uncounted } from "./actions.js";
import { ApiError, client } from "./api.js";
import { h } from "./dom.js";
import { deliveries, sum } from "./format.js";

const EFFECT =
  "They become dead letters, unless a running attempt succeeds. Until you replay or purge them, " +
  "they fail the daily check, and can block their group at an ordered sink.";

/** @type {(context: Pick<Context, "send">, selections: object[], options?: object) => Promise<Api["Cancellation"][]>} */
const request = (context, selections, options) => postAll(context, "hooks/cancel", selections, options);

/** @typedef {{ waiting: number, gap: string }} Backlog `gap` names the nodes that `waiting` lacks, if there are any. */

/**
 * The deliveries that wait for a source or a sink, on all nodes.
 * @param {Context} context
 * @param {Names} names
 * @returns {Promise<Backlog>}
 */
export async function countWaiting({ scope }, names) {
  try {
    const responses = await request(client({ ...scope, node: "" }), [names], { dry_run: true });
    return { waiting: sum(responses, "matched"), gap: uncounted(responses) };
  } catch (error) {
    // The store knows no sink of a source that has none.
    if (error instanceof ApiError && error.status === 404) return { waiting: 0, gap: uncounted([error]) };
    throw error;
  }
}

/**
 * Counts the selected deliveries, and cancels them after confirmation.
 * @param {Context} context
 * @param {object[]} selections
 * @param {string} description of the selections
 */
export async function cancel(context, selections, description) {
  // The dialog's other button is "Cancel".
  const isConfirmed = await confirmCount(context, "Stop", "bad", async () => {
    const responses = await request(context, selections, { dry_run: true });
    const total = sum(responses, "matched");
    const details = h("p", {}, `${description} ${EFFECT}`);
    return { total, object: deliveries(total), details, responses, whenNone: "No waiting delivery matches." };
  });
  if (!isConfirmed) return;
  await act(context, async () => {
    const responses = await request(context, selections);
    const running = sum(responses, "running");
    const more = running ? ` A running attempt ends first for ${deliveries(running)}.` : "";
    return { text: `Cancelled ${deliveries(sum(responses, "cancelled"))}.${more}`, responses };
  });
}
