// Deletes dead letters.

import { act, confirmCount, postAll } from "./actions.js";
import { h } from "./dom.js";
import { sum } from "./format.js";

/**
 * Counts the selected dead letters and purges them after confirmation.
 * @param {Context} context
 * @param {import("./mismatches.js").MismatchChoice} choice
 * @param {string} description of the selections
 */
export async function purge(context, choice, description) {
  /** @type {(selections: object[], dry_run?: boolean) => Promise<Api["DeadLetterPurge"][]>} */
  const request = (selections, dry_run = true) => postAll(context, "dlq/purge", selections, { dry_run });
  const [verb, done] = choice.isOfMismatches ? ["Discard", "Discarded"] : ["Purge", "Purged"];
  const isConfirmed = await confirmCount(context, verb, "bad", async () => {
    const { responses, matched, total, omission, details } = await choice.count(request, "discard");
    return {
      total,
      responses,
      object: choice.name(matched, "dead letter"),
      details: [h("p", {}, `${description} ${done} dead letters are permanently deleted.`), details],
      whenNone: omission ? ["Nothing was purged. ", omission] : undefined,
    };
  });
  if (!isConfirmed) return;
  await act(context, async () => {
    const responses = await request(choice.selections, false);
    return { text: `${done} ${choice.name(sum(responses, "purged"), "dead letter")}.`, responses };
  });
}
