// Tries the unsaved filter and transform of a sink on recent hooks.

import { ApiError, get, path, queryString, send } from "./api.js";
import { h } from "./dom.js";
import { fullName, plural, shortKey } from "./format.js";
import { headersOf, payloadOf, waitingNote } from "./sink-preview.js";
import { nameOfSink } from "./source-change.js";
import { badge, empty, pairs, small, table } from "./widgets.js";

const HOOKS_MAX = 10;

/**
 * @typedef {object} Trial
 * @property {HookEvent} hook
 * @property {Api["SinkPreview"]} [result] absent if the body is not kept
 * @property {Child} [content] what the sink would receive
 */

/** @param {Trial} trial */
function verdictOf({ hook, result }) {
  if (!result) return [badge("unknown"), small("The body is no longer stored.")];
  const { matches, skipped_by, filter_error, transform_error, key_error, hints } = result;
  const notes = [
    skipped_by && `by the ${skipped_by === "when" ? "condition" : "event types"}`,
    filter_error && `The filter fails, which makes a dead letter: ${filter_error}`,
    transform_error,
    key_error,
    waitingNote(result, hook.deliveries),
  ];
  return [
    badge(filter_error || transform_error ? "failed" : matches ? "matches" : "skipped"),
    [...notes, ...hints].map(small),
  ];
}

/** @param {Trial[]} trials */
function summaryOf(trials) {
  const tried = trials.filter(({ result }) => result);
  const [matches, last] = [tried.filter(({ result }) => result?.matches).length, plural(trials.length, "hook")];
  if (tried.length === trials.length) return `${matches} of the last ${last} match.`;
  const why = "After delivery, only an archive keeps a body.";
  if (!tried.length) return `It could not be tried, because none of the last ${last} has a stored body. ${why}`;
  return `Only ${tried.length} of the last ${last} could be tried, and ${matches} of those match. ${why}`;
}

/** @param {Api["SinkPreview"]} result */
async function contentOf(result) {
  if (typeof result.body_base64 !== "string") return null;
  const headers = result.message && h("details", {}, h("summary", {}, "Headers"), pairs(headersOf(result)));
  return h("div", { class: "payload" }, result.key && small(`Key: ${result.key}`), await payloadOf(result), headers);
}

/**
 * @param {Names} sample the source whose hooks are used
 * @param {Settings} source the name and the settings of the edited source
 * @param {Settings} sink a sink of the type `log` stands for one whose destination is not known
 * @returns {Promise<Child>}
 */
export async function trySink(sample, source, sink, advice = 'Name another source in "Try with hooks of".') {
  if (!sample.source) return empty("Enter the name of the source first.");
  /** @type {Api["Events"]} */
  const { items } = await get("events", { ...sample, outcome: "accepted", limit: HOOKS_MAX });
  if (!items.length) return empty(`${fullName(sample)} has no recent hooks. ${advice}`);
  /** @type {Trial[]} */
  const trials = [];
  for (const hook of items) {
    try {
      const target = path("hooks", hook.id, "preview") + queryString({ node: hook.node });
      /** @type {Api["Preview"]} */
      const preview = await send("POST", target, { ...source, sinks: [sink] });
      const [result] = preview.sinks;
      trials.push({ hook, result, content: await contentOf(result) });
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      const { type, events, when, transform } = sink;
      // The expressions can be tried before the destination is filled in.
      const isUnfinished = type !== "log" && /^sinks\[0\](?!\.(events|when|transform|\w+_from))/.test(error.key ?? "");
      // The name itself may be what the node has refused.
      const name = error.key === "sinks[0].name" ? undefined : nameOfSink(sink);
      if (isUnfinished) return trySink(sample, source, { type: "log", name, events, when, transform });
      if (error.status !== 404) throw error;
      trials.push({ hook });
    }
  }
  /** @type {Column<Trial>[]} */
  const columns = [
    ["Event", ({ hook }) => [hook.event_type, small(shortKey(hook.dedupe_key) ?? hook.id)]],
    ["Result", verdictOf],
    [sink.type === "log" ? "The body, without any envelope" : "The sink would receive", ({ content }) => content],
  ];
  return [h("p", {}, summaryOf(trials)), table(trials, columns, "")];
}
