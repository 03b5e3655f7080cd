// Reads a list again until its hooks have an outcome.
//
// A job ends when it has queued its hooks. They then wait for their attempts, and those that fail again return to the
// dead letters. The status does not say which hooks wait, so a list follows them until no delivery is waiting.

import { restAfter } from "./counts.js";

/** @param {Status} status */
const mayHaveWaiting = ({ queue, scope }) => queue.waiting > 0 || !!scope?.unanswered.length;

/**
 * Calls `reload` after status polls: from each action until the queue is empty, and while `hasWaitingRows` is true.
 * @param {Context} context
 * @param {object} list
 * @param {() => Promise<boolean>} list.reload returns false if it has not read the list
 * @param {() => boolean} list.hasWaitingRows
 * @param {boolean} list.startsAtOnce whether hooks that already wait when the page opens can join the list
 */
export function followHooks(context, { reload, hasWaitingRows, startsAtOnce }) {
  let isFollowing = startsAtOnce;
  let restUntil = 0;
  context.onAction(() => {
    isFollowing = true;
    restUntil = 0;
  });
  context.onPoll(async (status) => {
    const [start, actions] = [performance.now(), context.actionCount()];
    if (start < restUntil || !(isFollowing || hasWaitingRows())) return;
    const isRead = await reload();
    if (!isRead || actions !== context.actionCount()) return;
    restUntil = restAfter(start);
    // The list was read after this status, so it has the outcome of every hook that no longer waited.
    isFollowing &&= mayHaveWaiting(status);
  });
}

/**
 * Whether a hook has a delivery without an outcome.
 * @param {{ state: string, deliveries: { outcome?: Maybe<string> }[] }} hook
 */
export const isWaiting = ({ state, deliveries }) =>
  state === "waiting" || deliveries.some(({ outcome }) => outcome === "waiting");
