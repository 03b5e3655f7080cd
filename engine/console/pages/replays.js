// The list of replay jobs, and the form that starts one.

import { path, send } from "../api.js";
import { h } from "../dom.js";
import { filterName, fullName, number, parseTime, plural, splitNames, words } from "../format.js";
import { INCOMPLETE, KINDS, replayMatching } from "../jobs.js";
import { PagedList, pagesOf } from "../list.js";
import { mismatches } from "../mismatches.js";
import { badge, button, card, code, field, form, heading, row, select, small, time } from "../widgets.js";

/** @param {Context} context */
function newReplayForm(context) {
  const { has_archive, history, sinks, now } = context.status;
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
  return form(fields, "Preview…", ({ kind, ...values }) => {
    /** @type {Query} */
    const filter = splitNames(values, sinks);
    for (const key of ["since", "until"]) if (values[key]) filter[key] = parseTime(values[key], now, key === "until");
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
  const { ids, status, reason, event_type, state, where, text } = job.filter;
  return [
    ids?.length ? plural(ids.length, "selected hook") : fullName(job) || "All sources",
    ["since", "until", "delivered_since", "delivered_until"].map((key) =>
      small(!!job.filter[key] && [`${filterName(key)} `, time(Number(job.filter[key]))]),
    ),
    small([event_type, state, status && `status ${status}`, reason].filter(Boolean).join(", ")),
    small(code(where)),
    small(text && ["text ", code(text)]),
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
      [
        "Queued",
        (job) => [
          number(job.moved),
          job.duplicates > 0 && small(`and ${plural(job.duplicates, "duplicate")}`),
          job.mismatches > 0 && small(`without ${mismatches(job.mismatches)}`),
        ],
      ],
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
