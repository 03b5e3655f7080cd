// The overview: whether everything arrived, the problems and the sinks, and then rates, latency and durability.

import { get } from "../api.js";
import { balance, countCharts, periodChoice } from "../balance.js";
import { chart } from "../chart.js";
import { watchCounts } from "../counts.js";
import { h } from "../dom.js";
import { bytes, duration, fullName, number, LEVELS } from "../format.js";
import { problemList } from "../problems.js";
import { badge, buttonLink, card, facts, heading, link, messageOf, navigate, notice, table, time } from "../widgets.js";
import { fleetSinks, sinkColumns } from "./sinks.js";

const SINKS_SHOWN = 8;
/** The node takes a sample at this interval. */
const SAMPLE_MS = 10_000;
/** A rate over a shorter interval would be noise. */
const INTERVAL_MIN_MS = 1000;

/**
 * A failing consumer or provider does not make a node unhealthy.
 * @param {Pick<Status, "node_healthy">} status
 */
const healthOf = ({ node_healthy }) => (node_healthy ? "healthy" : "unhealthy");

/**
 * The worst open problem, whoever has it.
 * @param {Status} status
 */
export function stateOf(status) {
  if (healthOf(status) === "unhealthy") return "unhealthy";
  if (!status.healthy) return "error";
  if (status.problems.some(({ acknowledged_until }) => !acknowledged_until)) return "warning";
  return status.problems.length ? "acknowledged" : "healthy";
}

/**
 * The choice of a tenant, a source or a sink.
 * @param {Context} context
 */
function subjectChoice({ status, params }) {
  const current = LEVELS.flatMap((level) => params[level] ?? []).join("/");
  const groups = ["Tenants", "Sources", "Sinks"].map((label, depth) => {
    const paths = [params, ...status.sinks].map((names) => LEVELS.slice(0, depth + 1).map((level) => names[level]));
    const values = [...new Set(paths.filter((path) => path.every(Boolean)).map((path) => path.join("/")))].sort();
    const options = values.map((value) =>
      h("option", { value, selected: value === current }, value.replace(/^default\//, "")),
    );
    return h("optgroup", { label }, options);
  });
  const choice = h("select", { "aria-label": "Counts of" }, h("option", { value: "" }, "All sources"), groups);
  choice.addEventListener("change", () => {
    const [tenant, source, sink] = choice.value.split("/");
    navigate("", { tenant, source, sink, period: params.period });
  });
  return choice;
}

/** @type {Page} */
export async function overview(context) {
  const { tenant, source, sink } = context.params;
  const names = { tenant, source, sink };
  /** @param {Names} other */
  const isChosen = (other) => LEVELS.every((level) => !names[level] || !other[level] || other[level] === names[level]);
  const readCounts = watchCounts(context, names);
  /** @type {Sample[]} */
  let samples = [];
  const content = await context.live(async (status) => {
    const isOfNode = !status.tenants && !tenant;
    if (isOfNode && Math.abs(status.now - (samples.at(-1)?.at ?? 0)) > SAMPLE_MS) ({ samples } = await get("traffic"));
    // The problems must be shown even if one of them prevents counting.
    const result = status.store && (await readCounts(status).catch(messageOf));
    const counts = typeof result === "string" ? null : result;
    const sinks = fleetSinks(status).filter(isChosen);
    const [firstChart, ...otherCharts] = counts ? countCharts(status, names, counts) : [];
    const problems = h("div", { class: "grid pair" }, problemList(context, status, isChosen), firstChart);
    // A fault of the node matters more than the counts of the past.
    const isUrgent = healthOf(status) === "unhealthy";
    return [
      isUrgent && problems,
      typeof result === "string" && notice("warn", "The counts are not available.", result),
      !status.store &&
        isOfNode &&
        card(
          "Since the node started",
          facts({ Accepted: number(status.counters.accepted), Delivered: number(status.counters.delivered) }),
        ),
      counts && balance(context, status, names, counts.report),
      !isUrgent && problems,
      card(
        "Sinks",
        table(sinks.slice(0, SINKS_SHOWN), sinkColumns(context, counts?.report), "No sinks are configured."),
        sinks.length > SINKS_SHOWN && link("sinks", { name: fullName(names) }, `View all ${number(sinks.length)}`),
      ),
      h("div", { class: "charts" }, otherCharts),
      isOfNode && [
        status.nodes ? nodeCard(status.nodes) : h("div", { class: "grid" }, durability(status)),
        h("div", { class: "grid" }, charts(status.nodes && samples.length ? samples : withCurrent(samples, status))),
        h("p", { class: "muted" }, status.promise),
      ],
    ];
  });
  const controls = [
    source && buttonLink("source", { tenant, source }, "View source"),
    subjectChoice(context),
    context.status.store && periodChoice("", context.params),
  ];
  return [heading("Overview", null, controls), content];
}

/**
 * The samples, followed by the values of the status.
 * @param {Sample[]} samples
 * @param {Status} status
 * @returns {Sample[]}
 */
function withCurrent(samples, { now, counters, ack_latency }) {
  const current = { ...counters, ...ack_latency, at: now, refused: counters.rejected + counters.unavailable };
  return [...samples.filter(({ at }) => at <= now - INTERVAL_MIN_MS), current];
}

/** @param {Sample[]} samples */
function charts(samples) {
  const times = samples.map(({ at }) => at);
  /** @param {"accepted" | "delivered" | "refused"} key */
  const rate = (key) =>
    samples.map((sample, index) => {
      const before = samples[index - 1];
      return before ? Math.max(0, ((sample[key] - before[key]) * 1000) / (sample.at - before.at)) : null;
    });
  /** @param {"p50_us" | "p99_us"} key */
  const latency = (key) => samples.map((sample) => sample[key]).map((us) => us && us / 1000);
  /** @type {import("../chart.js").Series[]} */
  const rates = [
    { name: "Accepted", tone: "accent", values: rate("accepted") },
    { name: "Delivered", tone: "info", values: rate("delivered") },
    { name: "Refused", tone: "bad", values: rate("refused") },
  ];
  /** @type {typeof rates} */
  const latencies = [
    { name: "p50", tone: "accent", values: latency("p50_us") },
    { name: "p99", tone: "warn", values: latency("p99_us") },
  ];
  return [
    chart("Hooks per second", times, rates, number),
    chart("Ack latency, 1 min window", times, latencies, duration),
  ];
}

/**
 * A panel for each place that this node stores hooks in.
 * @param {Status} status
 */
function durability({ store, intake, backup, history, at_risk }) {
  const disk = store && {
    Hooks: number(store.hooks),
    Used: bytes(store.disk_bytes),
    Free: bytes(store.free_bytes),
    History: history && [bytes(history.disk_bytes), " since ", time(history.kept_since)],
    "At risk": !backup && at_risk,
  };
  const log = intake && {
    Topic: intake.topic,
    Pending: number(intake.pending),
    Stuck: number(intake.stuck),
    Cause: intake.reason,
  };
  const copy = backup && { Age: duration(backup.age_ms), Error: backup.error, "At risk": at_risk };
  return [
    disk && card("Local disk", facts(disk), badge(store.state)),
    log && card("Intake log", facts(log), badge(intake.state)),
    copy && card("Backup", facts(copy), badge(backup.state)),
  ];
}

/** @param {Api["NodeStatus"][]} nodes */
function nodeCard(nodes) {
  const rows = nodes.map(({ node, ...rest }) => ({ id: node, ...rest })).sort((a, b) => a.id.localeCompare(b.id));
  /** @type {Column<(typeof rows)[number]>[]} */
  const columns = [
    ["Node", (row) => row.id],
    ["State", (row) => badge(healthOf(row))],
    ["Waiting", (row) => number(row.queue.waiting)],
    ["Dead", (row) => number(row.queue.dead)],
    ["At risk", (row) => row.at_risk],
  ];
  return card("Nodes", table(rows, columns, ""), link("fleet", {}, "View fleet"));
}
