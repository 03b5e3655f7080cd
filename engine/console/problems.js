// The problems of the status, each with a link to its page or a button for its action.

import { send } from "./api.js";
import { h } from "./dom.js";
import { fullName, localTime, number, plural } from "./format.js";
import { changeSink } from "./pages/sinks.js";
import { button, buttonLink, code, link, row, small } from "./widgets.js";

const DEAD_SINKS_SHOWN = 5;
const ACKNOWLEDGED_MS = 4 * 3_600_000;
/** A sentence with one of these commands is replaced by a control. */
const CONSOLE_COMMAND =
  /`ankusa (dlq|quarantine|hook|replay|sink (resume|retry)|backup now|node (list|rescue [\w.-]+(?=`)))\b/;

const PAGES_WITH_NAMES = ["events", "quarantine", "source"];

/**
 * The page for each problem code, and the filter that it always has.
 * @type {[codes: RegExp, page: string, label: string, filter?: Query][]}
 */
const PAGES = [
  [/^(peer_|settings_|heartbeat_|node_unanswered)/, "fleet", "View fleet"],
  [/^(source_)?quarantin/, "quarantine", "Open quarantine"],
  [/^(backlog_old|tenant_at_quota|store_full|disk_low)$/, "waiting", "View waiting hooks"],
  [
    /^(verification_failing|provider_unavailable|hooks_(too_large|rate_limited|unavailable))$/,
    "events",
    "View refusals",
    { state: "refused" },
  ],
  [/^(unknown_source|source_silent|dedupe_mismatch)$/, "sources", "View sources"],
  [/^filter_/, "source", "View source"],
  [/^sink_/, "sinks", "View sinks"],
  [/^backup_/, "backups", "View backups"],
  [/replay|release/, "replays", "View jobs"],
];

/**
 * @param {Context} context
 * @param {Status} status
 * @param {Problem} problem
 */
function controlOf(context, status, problem) {
  // Nodes of earlier releases send no subject.
  const { tenant, source, sink } = problem.subject ?? {};
  /** @type {Record<string, string>} */
  const names = { ...(tenant && { tenant }), ...(source && { source }), ...(sink && { sink }) };
  if (context.canAct && names.sink) {
    if (problem.code === "sink_paused") return changeSink(context, names, "Resume");
    if (problem.code === "sink_retry_after") return changeSink(context, names, "Retry now");
    const view = buttonLink("source", { tenant: names.tenant, source: names.source }, "View source");
    if (problem.code === "sink_failing") return [view, changeSink(context, names, "Retry now")];
  }
  const [, page, label, filter] = PAGES.find(([codes]) => codes.test(problem.code)) ?? [];
  if (!page || !label || (page === "fleet" && status.tenants)) return null;
  const isUnavailable = (page === "events" && !status.history) || (page === "source" && !names.source);
  if (isUnavailable) return buttonLink("sources", {}, "View sources");
  return buttonLink(page, { ...(PAGES_WITH_NAMES.includes(page) && names), ...filter }, label);
}

/**
 * The button that starts or ends the acknowledgement of an error.
 * @param {Context} context
 * @param {Problem} problem
 */
function acknowledgement(context, { id, severity, acknowledged_until }) {
  const change = async () => {
    await send("POST", "status/acknowledgements", { id, for_ms: acknowledged_until ? 0 : ACKNOWLEDGED_MS });
    await context.refresh();
  };
  const label = acknowledged_until ? "End acknowledgement" : "Acknowledge for 4 hours";
  return (
    context.canAct && !context.status.tenants && id && severity === "error" && button(label, change, { value: id })
  );
}

/**
 * The next step without the commands that the console replaces. Other commands are shown as code.
 * @param {string} text
 */
function adviceOf(text) {
  const sentences = text.split(/(?<=\.) (?=[A-Z])/).map((sentence) => {
    if (!CONSOLE_COMMAND.test(sentence)) return sentence;
    const [before, after] = sentence.split(/, (?:then|or) run /);
    return after && !CONSOLE_COMMAND.test(before) ? `${before}.` : "";
  });
  const advice = sentences.filter(Boolean).join(" ");
  return advice && advice.split("`").map((part, index) => (index % 2 ? code(part) : part));
}

/**
 * @param {Tone} tone
 * @param {Child} text
 * @param {Child} detail
 * @param {Child} control
 */
function banner(tone, text, detail, control) {
  return h("div", { class: `notice problem ${tone}` }, h("div", {}, h("p", {}, text), small(detail)), row(control));
}

/**
 * One banner for the dead letters of all sinks.
 * @param {Status} status
 */
function deadLetters({ sinks, queue }) {
  const groups = Map.groupBy(
    sinks.filter((sink) => sink.dead > 0),
    fullName,
  ).values();
  const dead = [...groups].map((all) => ({ ...all[0], dead: all.reduce((sum, sink) => sum + sink.dead, 0) }));
  dead.sort((a, b) => b.dead - a.dead);
  const links = dead.slice(0, DEAD_SINKS_SHOWN).map(({ tenant, source, sink, dead: count, type }, index) => {
    const text = `${fullName({ tenant, source, sink })}: ${number(count)}${type ? "" : " (sink removed)"}`;
    return [index > 0 && ", ", link("dead-letters", { tenant, source, sink }, text)];
  });
  const more = dead.length > DEAD_SINKS_SHOWN && `, and ${plural(dead.length - DEAD_SINKS_SHOWN, "more sink")}`;
  const control = buttonLink("dead-letters", {}, "Review dead letters");
  return banner("warn", `Dead letters: ${number(queue.dead)}.`, [links, more], control);
}

/**
 * @param {Context} context
 * @param {Status} status
 */
export function problemBanners(context, status) {
  const others = status.problems.filter((problem) => problem.code !== "dead_letters");
  const omitted = status.problems_total - status.problems.length;
  return [
    // Nodes of a fleet that report the same problem share a banner.
    [...Map.groupBy(others, ({ message }) => message).values()].map(([problem, ...same]) =>
      banner(
        problem.acknowledged_until ? "info" : problem.severity === "error" ? "bad" : "warn",
        [
          problem.message,
          problem.node &&
            !problem.code.startsWith("peer_") &&
            ` On ${[problem, ...same].map(({ node }) => node).join(", ")}.`,
          !!problem.acknowledged_until && ` Acknowledged until ${localTime(problem.acknowledged_until)}.`,
        ],
        adviceOf(problem.next_step),
        [controlOf(context, status, problem), acknowledgement(context, problem)],
      ),
    ),
    others.length < status.problems.length && deadLetters(status),
    omitted > 0 && banner("info", `Not shown: ${plural(omitted, "more problem")}.`, null, null),
  ];
}
