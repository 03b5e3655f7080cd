// Starts replay jobs from any page, and shows their progress.

import { confirmCount, pin, selectionsOf, withTenant } from "./actions.js";
import { path } from "./api.js";
import { h } from "./dom.js";
import { describeFilter, describeRows, number, plural, sum, words } from "./format.js";
import { MISMATCH, MismatchChoice, mismatches } from "./mismatches.js";
import { field, link, messageOf, toast } from "./widgets.js";

/** The pause between two polls of a job starts at the first time, and doubles up to the second. */
const [POLL_MS_MIN, POLL_MS_MAX] = [100, 1000];
/** The control that has started a job stays busy for this long. The page follows a longer job in the background. */
const BUSY_MS = 5000;
export const INCOMPLETE = "Some hooks could not be examined, and may match.";

/** @type {Record<string, { title: string, verb: string, noun: string, effect: string, whySkipped: string }>} */
export const KINDS = {
  dlq: {
    title: "Dead letters",
    verb: "Replay",
    noun: "dead letter",
    effect: "They are sent to their sinks again.",
    whySkipped: "the sink or source is not configured",
  },
  quarantine: {
    title: "Quarantine",
    verb: "Release",
    noun: "hook",
    effect: "They pass verification now, and are delivered unless they are duplicates.",
    whySkipped: "verification still fails",
  },
  archive: {
    title: "Archive",
    verb: "Replay",
    noun: "archived hook",
    effect: "They are sent again even if they were delivered before.",
    whySkipped: "no sink matches",
  },
  events: {
    title: "Events",
    verb: "Resend",
    noun: "hook",
    effect: "If a hook has dead letters, only those are retried. Any other hook goes to its current sinks again.",
    whySkipped: "waiting, not accepted, without a stored body, or without a matching sink",
  },
};

const OF_MISMATCHES = {
  verb: "Deliver",
  effect: "Each is sent as an event of its own, with a dedupe key that differs from the first hook's.",
};

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** @type {(kind: string) => { skip_decisions?: true }} */
const withoutDecisions = (kind) => (kind === "quarantine" ? {} : { skip_decisions: true });

/** @param {number} decisions */
const leftOut = (decisions) =>
  decisions > 0 && `This leaves out ${plural(decisions, "decision")}, which the handler would run again.`;

/** @param {Replay} job */
const isRunning = ({ state }) => state === "running";

/**
 * Says how many hooks the jobs of one action have not queued because they are mismatches.
 * @param {string} kind
 * @param {Replay[]} jobs
 */
function mismatchNote(kind, jobs) {
  // One job leaves out the mismatches that the user has added with another.
  const added = jobs.filter(({ filter }) => filter.status === MISMATCH);
  const count = sum(jobs, "mismatches") - sum(added, "moved");
  if (count <= 0) return false;
  if (kind !== "quarantine") return `Left out ${mismatches(count)}.`;
  return count === 1 ? "1 is kept as a mismatch." : `${number(count)} are kept as mismatches.`;
}

/**
 * The progress or the result of the jobs of one action.
 * @param {string} kind
 * @param {Replay[]} jobs
 * @param {Maybe<string | false>[]} notes
 * @returns {[Child, Tone]}
 */
function describe(kind, jobs, notes) {
  const [moved, duplicates, skipped] = [sum(jobs, "moved"), sum(jobs, "duplicates"), sum(jobs, "skipped")];
  const queued = `Queued ${plural(moved, KINDS[kind].noun)} for delivery`;
  const stopped = jobs.find(({ state }) => state === "paused" || state === "cancelled");
  const isUnfinished = jobs.some(isRunning);
  const isIdle = !isUnfinished && !stopped && moved + duplicates + skipped + sum(jobs, "mismatches") === 0;
  const warnings = [
    mismatchNote(kind, jobs),
    skipped > 0 && `${number(skipped)} skipped: ${KINDS[kind].whySkipped}.`,
    stopped && `The job is ${stopped.state}${stopped.reason ? ` (${words(stopped.reason)})` : ""}.`,
    ...jobs.map(({ error }) => error && `The job retries a step that has failed: ${error}.`),
    jobs.some(({ incomplete }) => incomplete) && INCOMPLETE,
    ...notes,
  ].filter(Boolean);
  const sentences = [
    isUnfinished && "The job has started.",
    isUnfinished && moved > 0 && `${queued} so far.`,
    isIdle && "Nothing was queued, because no hook matches any more.",
    !isUnfinished && !isIdle && `${queued}.`,
    duplicates > 0 && `Dropped ${plural(duplicates, "duplicate")} of events that were already accepted.`,
    ...warnings,
  ];
  const tone = warnings.length || isIdle ? "warn" : isUnfinished ? "info" : "good";
  return [[sentences.filter(Boolean).join(" "), " ", link("replays", {}, "View jobs")], tone];
}

/**
 * Shows the progress of jobs until they stop or the page is left, and then updates the page.
 * @param {Context} context
 * @param {string} kind
 * @param {Replay[]} jobs
 * @param {Maybe<string | false>[]} notes
 */
async function follow(context, kind, jobs, notes) {
  const update = toast(...describe(kind, jobs, notes));
  for (let pauseMs = POLL_MS_MIN; jobs.some(isRunning); pauseMs = Math.min(2 * pauseMs, POLL_MS_MAX)) {
    await sleep(pauseMs);
    if (!context.isOpen()) return;
    try {
      jobs = await Promise.all(jobs.map((job) => (isRunning(job) ? context.get(path("replays", job.id)) : job)));
      update(...describe(kind, jobs, notes));
    } catch (error) {
      update(...describe(kind, jobs, [...notes, `Its progress cannot be read. ${messageOf(error)}`]));
    }
  }
  await context.refresh();
}

/**
 * Starts one job per selection.
 * @param {Context} context
 * @param {string} kind
 * @param {object[]} selections
 * @param {Maybe<string | false>[]} [notes] are added to the result
 */
async function start(context, kind, selections, notes = []) {
  /** @type {Replay[]} */
  const jobs = [];
  try {
    for (const selection of selections) jobs.push(await context.send("POST", "replays", { kind, ...selection }));
  } catch (error) {
    if (!jobs.length) throw error;
    notes = [...notes, `Only a part of the selection has a job. ${messageOf(error)}`];
  }
  const isFinished = await Promise.race([follow(context, kind, jobs, notes).then(() => true), sleep(BUSY_MS)]);
  if (!isFinished) await context.refresh();
}

/**
 * @param {Context} context
 * @param {string} kind
 * @param {object} selection
 * @returns {Promise<Api["DryRun"]>}
 */
export const dryRun = ({ send }, kind, selection) => send("POST", "replays", { kind, ...selection, dry_run: true });

/**
 * @param {Context} context
 * @param {string} kind
 * @param {object[]} selections
 */
async function dryRuns(context, kind, selections) {
  const counts = [];
  for (const selection of selections) counts.push(await dryRun(context, kind, selection));
  return counts;
}

/** @param {Api["DryRun"][]} counts */
const orderWarnings = (counts) => [...new Set(counts.map((count) => count.order_warning))];

/**
 * Counts what a replay would send, and asks for confirmation.
 * @param {Context} context
 * @param {string} kind
 * @param {MismatchChoice} choice
 * @param {string} description of the selections
 * @param {Child} [control] is added to the dialog
 */
function confirmReplay(context, kind, choice, description, control) {
  const { verb, noun, effect, whySkipped } = choice.isOfMismatches ? { ...KINDS[kind], ...OF_MISMATCHES } : KINDS[kind];
  return confirmCount(context, verb, "primary", async () => {
    const count = await choice.count((selections) => dryRuns(context, kind, selections), "deliver");
    const { responses, matched, total, omission } = count;
    const skipped = sum(responses, "skipped");
    const omitted = [
      skipped > 0 && `${choice.name(skipped, noun)} would be skipped: ${whySkipped}.`,
      leftOut(sum(responses, "decisions")),
    ].filter(Boolean);
    const paragraphs = [[description, effect, ...omitted].join(" "), ...orderWarnings(responses)];
    return {
      total,
      responses,
      object: choice.name(matched, noun),
      isPartial: responses.some(({ complete }) => !complete),
      details: [paragraphs.map((text) => text && h("p", {}, text)), count.details, control],
      whenNone: omitted.length || omission ? [["Nothing can be sent.", ...omitted, ""].join(" "), omission] : undefined,
    };
  });
}

/**
 * Replays or releases the selected rows. Asks only if there is a mismatch among them.
 * @param {Context} context
 * @param {string} kind
 * @param {HookSummary[]} items
 */
export async function replaySelected(context, kind, items) {
  /** @param {HookSummary[]} rows */
  const select = (rows) => selectionsOf(rows).map((selection) => ({ ...selection, ...withoutDecisions(kind) }));
  const choice = MismatchChoice.ofRows(items, select);
  if (items.some(({ mismatch }) => mismatch)) {
    if (await confirmReplay(context, kind, choice, describeRows(items))) await start(context, kind, choice.selections);
    return;
  }
  const counts = kind === "quarantine" ? [] : await dryRuns(context, kind, choice.selections);
  await start(context, kind, choice.selections, [leftOut(sum(counts, "decisions")), ...orderWarnings(counts)]);
}

/**
 * Counts the matches of a filter, or the given hooks, and replays them after confirmation.
 * @param {Context} context
 * @param {string} kind
 * @param {Query} entered
 * @param {HookSummary[]} [items]
 * @returns {Promise<void>}
 */
export async function replayMatching(context, kind, entered, items) {
  const filter = items ? entered : await withTenant(context, entered);
  const common = { ...filter, ...withoutDecisions(kind) };
  const choice = items
    ? MismatchChoice.ofRows(items, (rows) => [{ ...common, ids: rows.map(({ id }) => id) }])
    : MismatchChoice.ofFilter(await pin(context, common, kind === "dlq"), ["dlq", "events"].includes(kind));
  const description = items
    ? `${describeRows(items)}${filter.sink ? ` Only sink ${filter.sink} receives them.` : ""}`
    : describeFilter(filter);
  const destination = field("Only to this sink", { name: "destination", placeholder: "All matching sinks" });
  const canChoose = !filter.sink && ["events", "archive"].includes(kind);
  if (!(await confirmReplay(context, kind, choice, description, canChoose && destination))) return;
  const sink = destination.querySelector("input")?.value.trim();
  // The count may differ for that sink, so it is confirmed again.
  if (sink) return replayMatching(context, kind, { ...filter, sink }, items);
  await start(context, kind, choice.selections);
}
