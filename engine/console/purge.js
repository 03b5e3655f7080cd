// Deletes dead letters.

import { act, confirmCount, postAll } from "./actions.js";
import { h } from "./dom.js";
import { plural, sum } from "./format.js";

/**
 * Counts the selected dead letters and purges them after confirmation.
 * @param {Context} context
 * @param {object[]} selections
 * @param {string} description of the selections
 */
export async function purge(context, selections, description) {
  /** @type {(isDryRun: boolean) => Promise<Api["DeadLetterPurge"][]>} */
  const request = (dry_run) => postAll(context, "dlq/purge", selections, { dry_run });
  const isConfirmed = await confirmCount(context, "Purge", "bad", async () => {
    const total = sum(await request(true), "matched");
    const details = h("p", {}, `${description} Purged dead letters are permanently deleted.`);
    return { total, object: plural(total, "dead letter"), details };
  });
  if (!isConfirmed) return;
  await act(context, async () => {
    const responses = await request(false);
    return { text: `Purged ${plural(sum(responses, "purged"), "dead letter")}.`, responses };
  });
}
