// The problems of the status, grouped by subject, with buttons for their next steps.

import { queryString, send } from "./api.js";
import { h } from "./dom.js";
import { fullName, localTime, plural, words } from "./format.js";
import { MISMATCH } from "./mismatches.js";
import { changeSink, fleetSinks } from "./pages/sinks.js";
import { button, buttonLink, card, empty, markdown, row, small, toast } from "./widgets.js";

const SUBJECTS_SHOWN = 3;
const ACKNOWLEDGED_MS = 4 * 3_600_000;
/** The console has a control for each of these commands. */
const CONSOLE_COMMAND =
  /^ankusa (dlq|quarantine|hook|replay|reload|report|source (show|list)|sink (resume|retry)|backup now|node (list|rescue [\w.-]+$))\b/;
/** @type {Tone[]} */
const BY_URGENCY = ["bad", "warn", "muted"];

const PAGES_WITH_NAMES = ["", "dead-letters", "events", "quarantine", "source", "waiting"];

/**
 * The page for each problem code, and the filter that it always has.
 * @type {[codes: RegExp, page: string, label: string, filter?: Query][]}
 */
const PAGES = [
  [/^(dead_letters|sink_groups_blocked|delivery_loop)$/, "dead-letters", "Review"],
  [/^(counts_differ|events_may_be_missed)$/, "", "View counts", { period: "month" }],
  [/^hooks_gap$/, "", "View counts", { period: "day" }],
  [/^(peer_|settings_|heartbeat_|node_unanswered)/, "fleet", "View fleet"],
  [/^(source_)?quarantin/, "quarantine", "Review"],
  [/^(backlog_old|tenant_at_quota|store_full|disk_low)$/, "waiting", "View waiting"],
  [
    /^(verification_failing|provider_unavailable|hooks_(too_large|rate_limited|unavailable))$/,
    "events",
    "View refusals",
    { state: "refused" },
  ],
  [/^unknown_source$/, "sources", "View sources"],
  [/^(filter_|sink_|source_|group_|batch_|backfill_|dedupe_mismatch)/, "source", "View source"],
  [/^backup_/, "backups", "View backups"],
  [/replay|release/, "replays", "View jobs"],
];

/**
 * @param {Context} context
 * @param {Status} status
 * @param {Problem} problem
 */
function controlOf(context, status, problem) {
  const { tenant, source, sink } = problem.subject;
  /** @type {Record<string, string>} */
  const names = { ...(tenant && { tenant }), ...(source && { source }), ...(sink && { sink }) };
  if (context.canAct && names.sink) {
    if (problem.code === "sink_paused") return changeSink(context, names, "Resume");
    if (problem.code === "sink_retry_after") return changeSink(context, names, "Retry now");
    if (problem.code === "sink_failing") return changeSink(context, names, "Retry now");
  }
  if (context.isAdmin && !status.tenants && /^(reload_failed|restart_needed|peer_sources_differ)$/.test(problem.code)) {
    const node = problem.scope === "fleet" ? problem.subject?.name : problem.node;
    const reload = async () => {
      await send("POST", `config/reload${queryString({ node })}`);
      toast("Reloaded the configuration.");
      await context.refresh();
    };
    return button(`Reload ${node ?? "the file"}`, reload);
  }
  // The same code reports mismatches that an earlier release has discarded.
  const isKept = (/** @type {Sink} */ own) => own.tenant === tenant && own.source === source && own.mismatches;
  if (problem.code === "dedupe_mismatch" && status.sinks.some(isKept)) {
    return buttonLink("dead-letters", { ...names, status: MISMATCH }, "Review");
  }
  const [, page, label, filter] = PAGES.find(([codes]) => codes.test(problem.code)) ?? [];
  if (page === undefined || !label || (page === "fleet" && status.tenants)) return null;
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
 * The likely cause and the steps, without the commands that the console replaces or that a tenant cannot run.
 * @param {Status} status
 * @param {Problem} problem
 */
function adviceOf({ tenants }, { advice }) {
  const steps = advice.steps.map(({ text, command }) => {
    if (!command) return h("li", {}, markdown(text));
    const isHidden = CONSOLE_COMMAND.test(command) || (tenants && command === "ankusa doctor");
    return h("li", {}, markdown(text), isHidden ? "." : [":", h("code", { class: "command" }, command)]);
  });
  return [
    !!advice.likely_cause && h("p", {}, markdown(`Likely cause: ${advice.likely_cause}`)),
    h("ul", { class: "advice" }, steps),
  ];
}

/** @param {Problem} problem */
const rankOf = ({ acknowledged_until, severity }) => (acknowledged_until ? 2 : severity === "error" ? 0 : 1);

/** @param {Problem[]} problems */
const nodesOf = (problems) => [...new Set(problems.flatMap(({ node }) => node ?? []))].sort().join(", ");

/**
 * Empty for the node that reports the problem.
 * @param {Problem} problem
 */
function subjectOf({ subject }) {
  if (!subject?.name) return "";
  if (subject.kind === "outage") return "Missed events";
  if (subject.source) return fullName(subject);
  return subject.kind === "path"
    ? "Unknown paths"
    : `${subject.kind === "peer" ? "node" : words(subject.kind)} ${subject.name}`;
}

/**
 * The messages of a problem that one or more nodes report.
 * @param {Status} status
 * @param {Problem[]} reports
 */
function messagesOf(status, reports) {
  const [first] = reports;
  const dead = first.code === "dead_letters" && fleetSinks(status).find((sink) => fullName(sink) === subjectOf(first));
  // Mismatches have a problem of their own.
  if (dead && dead.type) return [`${plural((dead.dead ?? 0) - (dead.mismatches ?? 0), "dead letter")}.`];
  return [...Map.groupBy(reports, ({ message }) => message)].map(([message, same]) => {
    if (!first.node || first.scope === "fleet") return message;
    return `${message} On ${same.length === status.nodes?.length && !status.scope?.unanswered.length ? "each node" : nodesOf(same)}.`;
  });
}

/**
 * One line for a subject, which opens to show each of its problems with the next step.
 * @param {Context} context
 * @param {Status} status
 * @param {Problem[]} problems the most urgent first
 */
function subjectRow(context, status, problems) {
  const [first] = problems;
  const distinct = [...Map.groupBy(problems, ({ id, code }) => id ?? code).values()];
  const messages = distinct.map((reports) => messagesOf(status, reports));
  const details = distinct.map(([problem], index) =>
    h(
      "li",
      {},
      messages[index].map((message) => h("p", {}, markdown(message))),
      adviceOf(status, problem),
      !!problem.acknowledged_until && small(`Acknowledged until ${localTime(problem.acknowledged_until)}.`),
      row(index > 0 && controlOf(context, status, problem), acknowledgement(context, problem)),
    ),
  );
  const cause = first.advice?.likely_cause;
  const title = subjectOf(first) || nodesOf(problems) || status.instance;
  const summary = h(
    "summary",
    {},
    h("strong", { class: BY_URGENCY[rankOf(first)] }, title),
    h(
      "span",
      { class: "muted" },
      " ",
      first.acknowledged_until ? "acknowledged" : first.note ? "note" : first.severity,
      distinct.length > 1 && ` and ${distinct.length - 1} more`,
    ),
    h("small", { class: "gist" }, markdown(messages[0][0]), cause && markdown(` Likely cause: ${cause}`)),
  );
  return h(
    "div",
    { class: "problem", "data-subject": title },
    h("details", {}, summary, h("ul", {}, details)),
    controlOf(context, status, first),
  );
}

/**
 * @param {Context} context
 * @param {Status} status
 * @param {(subject: Names) => boolean} isChosen
 */
export function problemList(context, status, isChosen) {
  const problems = status.problems.filter(({ subject }) => isChosen(subject ?? {}));
  /**
   * An error of a node affects all its sources, while a warning about it is usually advice.
   * @param {Problem} problem
   */
  const order = (problem) => 2 * rankOf(problem) + Number(!!problem.subject?.source === (problem.severity === "error"));
  problems.sort((a, b) => order(a) - order(b) || subjectOf(a).localeCompare(subjectOf(b)));
  /**
   * A problem that adds nothing to its cause is shown below that.
   * @param {Problem} problem
   */
  const causeOf = ({ redundant, follows }) => (redundant ? problems.find(({ id }) => id === follows) : undefined);
  const ordered = problems.filter((problem) => !causeOf(problem)).concat(problems.filter(causeOf));
  const groups = Map.groupBy(ordered, (problem) => subjectOf(causeOf(problem) ?? problem));
  const rows = [...groups.values()].map((own) => subjectRow(context, status, own));
  const rest = rows.splice(SUBJECTS_SHOWN);
  const omitted = status.problems_total - status.problems.length;
  const more = rest.length > 0 && h("details", { class: "more" }, h("summary", {}, `${rest.length} more`), rest);
  const growing = status.sinks
    .filter(({ pace }) => pace?.growing_because)
    .slice(0, SUBJECTS_SHOWN)
    .map((own) =>
      empty(`The backlog of sink ${own.source}/${own.sink} is growing, because ${own.pace?.growing_because}.`),
    );
  return card(
    "Problems",
    rows.length + growing.length ? [rows, more, growing] : empty("No action is needed."),
    omitted > 0 && small(`${plural(omitted, "problem")} not listed`),
  );
}
