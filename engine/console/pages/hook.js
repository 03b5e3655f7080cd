// One hook: its timeline, its request, and what each sink answered and would receive now.

import { selectionsOf } from "../actions.js";
import { client, get, path, scope } from "../api.js";
import { bodyView, fromBase64 } from "../body.js";
import { cancel } from "../cancel.js";
import { h, patch } from "../dom.js";
import { erase } from "../erase.js";
import { bytes, describeRows, duration, fullName, number, words } from "../format.js";
import { replayMatching, replaySelected } from "../jobs.js";
import { mismatchCard } from "../mismatch-card.js";
import { MISMATCH, MISMATCH_HELP, MismatchChoice } from "../mismatches.js";
import { purge } from "../purge.js";
import { headersOf, payloadOf, waitingNote } from "../sink-preview.js";
import {
  badge,
  button,
  card,
  code,
  facts,
  heading,
  href,
  link,
  messageOf,
  navigate,
  notice,
  pairs,
  row,
  small,
  table,
  time,
} from "../widgets.js";
import { changeSink } from "./sinks.js";

/** How long a finished hook is polled after an action. */
const FOLLOW_MS = 60_000;
const UNFINISHED = ["waiting", "dead", "quarantined"];
/** @type {Record<string, string>} */
const WITHOUT_CONTENT = {
  erased: "This hook was erased.",
  refused: "The headers and body of a refused request are not kept.",
  duplicate: "The headers and body of a duplicate are not kept.",
  split: "Each event of this batch has its own headers and body.",
};

/** @type {Record<string, string>} */
const RELEASES = {
  duplicate: "Released as a duplicate: the event was already accepted, so this copy is not delivered",
  split: "Released, and split into its events",
};
const MISMATCH_ADVICE =
  "Deliver it if it is a different event, and discard it otherwise. To avoid further ones, " +
  "correct the source's dedupe key, or set dedupe.on_mismatch to ignore if they are retries.";
const UNKNOWN_END =
  "The history has no record of how this hook ended. It can lose its last second in a crash, and it keeps only recent " +
  "hooks. The counts of the overview do not depend on it.";

/** @type {Column<Delivery>[]} */
const DELIVERY_COLUMNS = [
  ["Sink", (item) => item.sink],
  [
    "State",
    (item) => [
      badge(item.outcome ?? "unknown"),
      small(item.waits_for ? `waits for ${words(item.waits_for)}` : item.reason && words(item.reason)),
    ],
  ],
  ["Attempts", (item) => number(item.requests ?? item.attempts)],
  ["Last result", (item) => (item.last_status ? `HTTP ${item.last_status}` : words(item.last_failure))],
];

/**
 * Whether a hook is kept as a mismatch, so that an operator has yet to deliver or discard it.
 * @param {HookHistory} story
 */
const isUndecided = ({ deliveries }) => deliveries.some(({ died_at, reason }) => died_at && reason === MISMATCH);

/**
 * The buttons for the dead letters of a hook.
 * @param {Context} context
 * @param {HookHistory} story
 */
function deadLetterActions(context, story) {
  const mismatch = isUndecided(story);
  const rows = [{ ...story, mismatch }];
  const remove = () => purge(context, MismatchChoice.ofRows(rows, selectionsOf), describeRows(rows));
  return [
    button(mismatch ? "Deliver…" : "Replay", () => replaySelected(context, "dlq", rows), { class: "primary" }),
    context.isAdmin && button(mismatch ? "Discard…" : "Purge…", remove, { class: "bad" }),
  ];
}

/** @type {Page} */
export async function hook(context) {
  const target = path("hooks", context.params.id, "history");
  /** @type {HookHistory} */
  let story = await get(target, { body: context.canAct });
  if (!story.found_in.length && scope.hasTenants) {
    /** @type {HookHistory} */
    const { tenant } = await client({ ...context.scope, tenant: "" }).get(target);
    if (tenant && tenant !== context.scope.tenant && context.isOpen()) {
      location.replace(href("hook", { ...context.params, as: tenant }));
      return null;
    }
  }
  if (!story.found_in.length) {
    // The record of an erased hook has no tenant, so a tenant cannot see it.
    if (context.params.erased) return [heading("Hook", code(story.id)), notice("info", WITHOUT_CONTENT.erased)];
    const detail =
      story.archive_error ?? story.history_error ?? "Another node may have received it, or the record has expired.";
    return [heading("Hook", code(story.id)), notice("info", "There is no record of this hook.", detail)];
  }
  const hasBody = typeof story.body_base64 === "string";
  const request = whyNoContent(story, context) ?? (await content(story));
  const comparison = (story.mismatch_of || isUndecided(story)) && (await mismatchCard(context, story));
  let followUntil = 0;
  context.onAction(() => (followUntil = performance.now() + FOLLOW_MS));
  const resend = () => {
    // A hook that is older than the history, or from a lost node, is only in the archive.
    const isInHistory = context.status.history && story.found_in.includes("history") && !story.history_archived;
    const kind = isInHistory ? "events" : "archive";
    return replayMatching(context, kind, {}, [story]);
  };
  const eraseHook = async () => (await erase(context, [story])) && navigate("hook", { id: story.id, erased: true });
  /** @type {(label: string, action: () => unknown) => Child} */
  const primary = (label, action) => button(label, action, { class: "primary" });
  const details = h("div", { class: "live" });
  const top = await context.live(async () => {
    // A finished hook is not polled, because each lookup would read the archive.
    if (UNFINISHED.includes(story.state) || performance.now() < followUntil) {
      // Without `body`, the response for a finished hook does not describe the request.
      const { method, target: uri, content_type, client, verification } = story;
      story = { method, target: uri, content_type, client, verification, ...(await get(target)) };
    }
    const waiting = story.deliveries.filter(({ waits_for }) => waits_for).map(({ sink }) => sink);
    const actions = [
      (story.state === "dead" || isUndecided(story)) && deadLetterActions(context, story),
      story.state === "quarantined" && primary("Release", () => replaySelected(context, "quarantine", [story])),
      hasBody && context.status.has_archive && !UNFINISHED.includes(story.state) && primary("Resend…", resend),
      waiting.length > 0 &&
        button("Cancel deliveries…", () =>
          cancel(context, [{ ids: [story.id], tenant: story.tenant }], `Sinks: ${waiting.join(", ")}.`),
        ),
      context.isAdmin && story.state !== "erased" && button("Erase…", eraseHook, { class: "bad" }),
    ];
    patch(details, summary(context, story));
    return [
      heading(story.event_type ?? "Hook", code(story.id), context.canAct && actions),
      isUndecided(story) && notice("warn", "This hook is kept as a mismatch.", MISMATCH_ADVICE),
    ];
  });
  return [top, comparison, details, request];
}

/**
 * The main parts of the page, for a panel beside a list.
 * @param {Context} context
 * @param {string} id
 */
export async function hookPreview(context, id) {
  /** @type {HookHistory} */
  const story = await get(path("hooks", id, "history"), { body: context.canAct });
  const errors = [story.read_error, story.archive_error, story.history_error].map(
    (error) => error && notice("bad", error),
  );
  if (!story.found_in.length) return [errors, notice("info", "There is no record of this hook.")];
  const { text, note } = await bodyView(fromBase64(story.body_base64 ?? ""), story.content_type);
  /** @type {(title: string, open: boolean, ...children: Child[]) => Child} */
  const part = (title, open, ...children) => h("details", { open }, h("summary", {}, title), children);
  return [
    errors,
    isUndecided(story) && notice("warn", "Open this mismatch to compare it with the first hook.", MISMATCH_HELP),
    facts({
      State: badge(story.state),
      Type: story.event_type,
      Source: fullName(story),
      "Event id": code(story.dedupe_key),
    }),
    whyNoContent(story, context) ?? [
      part("Body", true, note, text),
      part("Headers", false, pairs(story.headers ?? [])),
    ],
    part("Timeline", true, timeline(story)),
  ];
}

/**
 * @param {Context} context
 * @param {HookHistory} story
 */
function summary(context, story) {
  const { tenant, source } = story;
  const details = facts({
    Source: source && link("source", { tenant, source }, fullName(story)),
    Node: story.node,
    Received: time(story.received_at),
    "Event id": code(story.dedupe_key),
    Group: story.group && link("events", { tenant, source, group: story.group }, code(story.group)),
    Events: story.state === "split" && link("events", { tenant, source, batch: story.id }, "View the events"),
    Batch: story.batch_id && link("events", { tenant, source, batch: story.batch_id }, code(story.batch_id)),
    Request: story.method && code(`${story.method} ${story.target}`),
    "Content type": code(story.content_type),
    Client: story.client,
    Size: typeof story.size === "number" && bytes(story.size),
    Verification:
      story.quarantine_reason && !story.release ? `failed: ${words(story.quarantine_reason)}` : story.verification,
    "Local disk": story.halves?.local,
    "Intake log": story.halves?.log,
    "Found in": story.found_in.join(", "),
  });
  /** @param {Delivery} delivery */
  const retry = ({ sink, waits_for }) =>
    waits_for &&
    tenant &&
    source &&
    sink &&
    changeSink(context, { tenant, source, sink }, waits_for === "paused_sink" ? "Resume" : "Retry now");
  const columns = [...DELIVERY_COLUMNS];
  if (context.canAct && story.deliveries.some(({ waits_for }) => waits_for)) columns.push(["Whole sink", retry]);
  const deliveries = story.deliveries.length > 0 && card("Deliveries", table(story.deliveries, columns, ""));
  const since = story.kept_since ?? story.history_since;
  const gap = !since ? "The history is disabled" : since > (story.received_at ?? 0) && ["History since ", time(since)];
  return [
    [story.read_error, story.archive_error, story.history_error].map((error) => error && notice("bad", error)),
    story.state === "unknown" && notice("info", UNKNOWN_END),
    h(
      "div",
      { class: "grid" },
      card("Summary", details, badge(story.state)),
      story.state !== "erased" &&
        h("div", { class: "stack" }, deliveries, card("Timeline", timeline(story), small(gap))),
    ),
  ];
}

/** @param {HookHistory} story */
function timeline({ state, received_at, events, deliveries, refusal_reason, quarantine_reason, release }) {
  const whyQuarantined = quarantine_reason ?? release?.quarantine_reason;
  /** @type {(tone: Tone, at: Maybe<number>, text: string, detail?: Child) => Child} */
  const step = (tone, at, text, detail) => {
    const after = at && received_at && at > received_at && ` (+${duration(at - received_at)})`;
    return h("li", { class: tone }, h("p", {}, text), small([time(at), after || null]), small(detail));
  };
  /**
   * Counts back from the last request, because the oldest events may be missing.
   * @param {Attempt} event
   */
  const ordinal = (event) => {
    const sent = events.filter(({ sink, result }) => sink === event.sink && ["failed", "delivered"].includes(result));
    const requests = deliveries.find(({ sink }) => sink === event.sink)?.requests ?? sent.length;
    return requests - sent.length + sent.indexOf(event) + 1;
  };
  /** @param {Attempt} event */
  const attempt = (event) => {
    const { result, sink, at, status, failure, duration_ms, response, error, superseded_by } = event;
    if (superseded_by)
      return step("muted", at, `Superseded for ${sink}`, link("hook", { id: superseded_by }, superseded_by));
    if (result === "skipped") return step("muted", at, "No sink's filter matched");
    if (result === "purged") return step("muted", at, sink ? `Purged for ${sink}` : "Deleted from quarantine");
    if (result === "discarded") return step("bad", at, `Discarded for ${sink}: no consumer pulled it`);
    if (result === "expired") return step("muted", at, "Expired in quarantine");
    if (result === "handed_over") return step("muted", at, `Handed to another node for ${sink}`);
    const answer = [status ? `HTTP ${status}` : failure && words(failure), duration(duration_ms)].filter(Boolean);
    if (event.within_ms) answer.push("by a host that was lost, so the time is approximate");
    const text = result === "delivered" ? `Delivered to ${sink}` : `Attempt ${ordinal(event)} to ${sink} failed`;
    return step(result === "delivered" ? "good" : "bad", at, `${text}: ${answer.join(", ")}`, code(response || error));
  };
  const steps = events.map((event) => ({ at: event.at, item: attempt(event) }));
  for (const { sink, died_at, due_at, waits_for, reason } of deliveries) {
    const last = Math.max(...events.filter((event) => event.sink === sink).map((event) => event.at));
    // `died_at` is rounded to seconds.
    const at = Math.max(died_at ?? 0, last);
    const end = reason === MISMATCH ? "Kept as a mismatch" : "Dead letter";
    if (died_at) steps.push({ at, item: step("bad", at, `${end} for ${sink}`) });
    if (waits_for) steps.push({ at: Infinity, item: step("info", due_at, `${sink} waits for ${words(waits_for)}`) });
  }
  return h(
    "ol",
    { class: "timeline" },
    refusal_reason
      ? step("bad", received_at, `Refused: ${words(refusal_reason)}`)
      : step("accent", received_at, "Received"),
    whyQuarantined && step("warn", received_at, `Quarantined: ${words(whyQuarantined)}`),
    release && step(state in RELEASES ? "muted" : "accent", release.at, RELEASES[state] ?? "Released"),
    steps.sort((a, b) => a.at - b.at || 0).map(({ item }) => item),
  );
}

/**
 * Says why the node no longer has the request of a hook.
 * @param {HookHistory} story
 */
function whyGone({ state, quarantine_reason, release, events }) {
  if (state === "expired") return "The hook has expired in quarantine.";
  const isDeleted = events.some(({ result, sink }) => result === "purged" && !sink);
  if (isDeleted || (state === "purged" && quarantine_reason && !release))
    return "The hook was deleted from quarantine.";
  return `After ${state === "delivered" ? "delivery" : "a hook has left the queue"}, only the archive keeps them.`;
}

/**
 * @param {HookHistory} story
 * @param {Context} context
 */
function whyNoContent(story, { canAct }) {
  const { state, body_base64 } = story;
  if (state in WITHOUT_CONTENT) return notice("info", WITHOUT_CONTENT[state]);
  if (!canAct) return notice("info", "Headers and bodies require admin.token or the role operator.");
  if (typeof body_base64 !== "string") {
    return notice("info", "The headers and body are not available.", whyGone(story));
  }
  return null;
}

/** @param {HookHistory} story */
async function content({ id, state, deliveries, headers = [], body_base64, content_type }) {
  const body = fromBase64(body_base64 ?? "");
  const save = button("Download", () => {
    // With this type a browser never renders the body.
    const href = URL.createObjectURL(new Blob([body], { type: "application/octet-stream" }));
    h("a", { href, download: `${id}.bin` }).click();
    URL.revokeObjectURL(href);
  });
  const { text, note } = await bodyView(body, content_type);
  const sinks =
    state !== "quarantined" &&
    (await previews(id, deliveries).catch((error) => h("p", { class: "padded muted" }, messageOf(error))));
  return [
    h("div", { class: "grid" }, card("Body", text, row(note, save)), card("Headers", pairs(headers))),
    sinks && card("What each sink would receive now", sinks),
  ];
}

/**
 * @param {string} id
 * @param {Delivery[]} deliveries
 */
async function previews(id, deliveries) {
  /** @type {Api["Preview"]} */
  const { sinks } = await get(path("hooks", id, "preview"));
  /** @param {Api["SinkPreview"]} sink */
  const view = async (sink) => {
    const hasFailed = sink.filter_error || sink.transform_error;
    const title = [sink.sink, " ", badge(hasFailed ? "failed" : sink.matches ? "matches" : "skipped")];
    const errors = [sink.filter_error, sink.transform_error, sink.key_error].filter(Boolean).join(" ");
    if (sink.body_base64 === null) {
      const cause = errors || `The sink's ${sink.skipped_by} excludes this hook.`;
      return h("div", { class: "padded" }, title, small(cause), small(waitingNote(sink, deliveries)));
    }
    return h(
      "details",
      {},
      h("summary", { class: "padded" }, title, small(errors)),
      h("div", { class: "grid" }, h("div", { class: "padded payload" }, await payloadOf(sink)), pairs(headersOf(sink))),
    );
  };
  return sinks.length > 0 && Promise.all(sinks.map(view));
}
