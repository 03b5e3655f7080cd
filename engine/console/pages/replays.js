// Replay jobs: starting them from any page, and the page that lists them.

import { get, path, send } from "../api.js";
import { h } from "../dom.js";
import { describeFilter, describeRows, fullName, number, plural, words } from "../format.js";
import { PagedList, pagesOf } from "../list.js";
import { withTenant } from "../tenants.js";
import {
  badge,
  button,
  card,
  code,
  confirmAction,
  field,
  form,
  heading,
  link,
  row,
  select,
  small,
  time,
  toast,
} from "../widgets.js";

/** How long a page follows a job that it started. */
const FOLLOW_MS = 5000;
const FOLLOW_POLL_MS = 100;
const INCOMPLETE = "Some hooks could not be examined, and may match.";

/** @type {Record<string, { title: string, verb: string, noun: string, effect: string, whySkipped: string }>} */
const KINDS = {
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
    effect: "Those that pass verification now are delivered.",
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

/** @param {string} kind */
const withoutDecisions = (kind) => (kind === "quarantine" ? {} : { skip_decisions: true });

/** @param {number} decisions */
const leftOut = (decisions) =>
  decisions ? `This leaves out ${plural(decisions, "decision")}, which the handler would run again.` : "";

/**
 * Selects exactly these rows: an id alone would match the hook's dead letters of every sink.
 * @param {HookSummary[]} items
 */
export function selectionsOf(items) {
  const groups = Map.groupBy(items, ({ sink }) => sink ?? undefined);
  return [...groups].map(([sink, group]) => ({ sink, ids: group.map(({ id }) => id) }));
}

/**
 * Starts one job per selection and reports the result, or that the jobs continue.
 * @param {Context} context
 * @param {string} kind
 * @param {object[]} selections
 */
async function start(context, kind, selections) {
  const deadline = performance.now() + FOLLOW_MS;
  let [moved, skipped, isDone, isIncomplete] = [0, 0, true, false];
  for (const selection of selections) {
    /** @type {Replay} */
    let job = await send("POST", "replays", { kind, ...selection });
    while (job.state === "running" && performance.now() < deadline) {
      await new Promise((resolve) => setTimeout(resolve, FOLLOW_POLL_MS));
      job = await get(path("replays", job.id));
    }
    moved += job.moved;
    skipped += job.skipped;
    isDone &&= job.state === "done";
    isIncomplete ||= job.incomplete;
  }
  toast(
    [
      `Queued ${plural(moved, KINDS[kind].noun)} for delivery${isDone ? "" : " so far"}. `,
      skipped > 0 && `${number(skipped)} ${kind === "quarantine" ? "failed verification again" : "skipped"}. `,
      isIncomplete && `${INCOMPLETE} `,
      link("replays", {}, "View jobs"),
    ],
    skipped || isIncomplete ? "warn" : "good",
  );
  await context.refresh();
  return true;
}

/**
 * @param {Context} context
 * @param {string} kind
 * @param {HookSummary[]} items
 */
export async function replaySelected(context, kind, items) {
  const selections = selectionsOf(items).map((selection) => ({ ...selection, ...withoutDecisions(kind) }));
  let decisions = 0;
  for (const selection of selections.filter(({ skip_decisions }) => skip_decisions)) {
    /** @type {Api["DryRun"]} */
    const count = await send("POST", "replays", { kind, ...selection, dry_run: true });
    decisions += count.decisions;
    if (count.order_warning) toast(count.order_warning, "info");
  }
  if (decisions) toast(leftOut(decisions), "info");
  return start(context, kind, selections);
}

/**
 * Counts the matches of a filter, or the given hooks, and replays them after confirmation.
 * @param {Context} context
 * @param {string} kind
 * @param {Query} entered
 * @param {HookSummary[]} [items]
 * @returns {Promise<boolean>}
 */
export async function replayMatching(context, kind, entered, items) {
  const filter = items ? entered : await withTenant(entered);
  const selection = { ...filter, ids: items?.map(({ id }) => id), ...withoutDecisions(kind) };
  const { verb, noun, effect, whySkipped } = KINDS[kind];
  /** @type {Api["DryRun"]} */
  const count = await send("POST", "replays", { kind, ...selection, dry_run: true });
  const { matched, skipped, complete, decisions } = count;
  const skippedText = [skipped && `${plural(skipped, noun)} would be skipped: ${whySkipped}.`, leftOut(decisions)]
    .filter(Boolean)
    .join(" ");
  if (complete && !matched) {
    toast(skippedText ? `Nothing can be sent. ${skippedText}` : "Nothing matches.", "info");
    return false;
  }
  const object = `${complete ? "" : "at least "}${plural(matched, noun)}`;
  const scope = items ? describeRows(items) : describeFilter(filter);
  const choice = field("Only to this sink", { name: "destination", placeholder: "All matching sinks" });
  const canChoose = !filter.sink && ["events", "archive"].includes(kind);
  const only = filter.sink && items ? `Only sink ${filter.sink} receives them.` : "";
  const order = count.order_warning && h("p", {}, count.order_warning);
  const content = [h("p", {}, `${scope} ${effect} ${only} ${skippedText}`), order, canChoose && choice];
  const isConfirmed = await confirmAction(verb, object, content, "primary");
  const sink = choice.querySelector("input")?.value.trim();
  // The count may differ for that sink, so it is confirmed again.
  if (isConfirmed && sink) return replayMatching(context, kind, { ...filter, sink }, items);
  return isConfirmed && start(context, kind, [selection]);
}

/** @param {Context} context */
function newReplayForm(context) {
  const { has_archive, history } = context.status;
  const isOff = { archive: !has_archive, events: !history };
  /** @type {[string, string][]} */
  const kinds = Object.entries(KINDS)
    .filter(([kind]) => !Reflect.get(isOff, kind))
    .map(([kind, { title }]) => [kind, title]);
  const fields = [
    h("label", {}, "From", select("kind", kinds)),
    ["Source", "Sink", "Tenant"].map((label) => field(label, { name: label.toLowerCase() })),
    field("Received since", { name: "since", type: "datetime-local" }),
    field("Received until", { name: "until", type: "datetime-local" }),
  ];
  return form(fields, "Preview…", ({ kind, ...filter }) => {
    for (const key of ["since", "until"]) filter[key] &&= new Date(filter[key]).toISOString();
    return replayMatching(context, kind, filter);
  });
}

/**
 * @param {Context} context
 * @param {Replay} job
 */
function jobActions(context, job) {
  /**
   * @param {string} label
   * @param {string} state
   */
  const action = (label, state) =>
    button(label, () => send("PATCH", path("replays", job.id), { state }).then(context.refresh), {
      value: job.id,
      "aria-label": `${label} job ${job.id}`,
    });
  if (job.state === "running") return row(action("Pause", "paused"), action("Cancel", "cancelled"));
  return job.state === "paused" && row(action("Resume", "running"), action("Cancel", "cancelled"));
}

/** @param {Replay} job */
function scopeOf(job) {
  const { ids, status, reason, event_type, state, where } = job.filter;
  return [
    ids?.length ? plural(ids.length, "selected hook") : fullName(job) || "All sources",
    ["since", "until", "delivered_since", "delivered_until"].map((key) =>
      small(!!job.filter[key] && [`${key.replace("_", " ")} `, time(Number(job.filter[key]))]),
    ),
    small([event_type, state, status && `status ${status}`, reason].filter(Boolean).join(", ")),
    small(code(where)),
  ];
}

/** @type {Page} */
export async function replays(context) {
  /** @type {PagedList<Replay>} */
  const list = new PagedList({
    load: pagesOf("replays"),
    columns: [
      ["Job", (job) => [KINDS[job.kind]?.title ?? job.kind, small(code(job.id))]],
      ["Scope", scopeOf],
      ["State", (job) => [badge(job.state), small(job.error ?? (job.reason && words(job.reason)))]],
      ["Queued", (job) => number(job.moved)],
      ["Skipped", (job) => [number(job.skipped), job.incomplete && small(INCOMPLETE)]],
      ["Started", (job) => time(job.started_at)],
      [context.canAct && "Actions", (job) => context.canAct && jobActions(context, job)],
    ],
    whenEmpty: "No replay jobs.",
  });
  return [
    heading("Replays", "Jobs that deliver dead letters, quarantined hooks or finished hooks."),
    context.canAct && card("New replay", newReplayForm(context)),
    await list.showLive(context),
  ];
}
