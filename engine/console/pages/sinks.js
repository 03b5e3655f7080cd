// Sinks, with pause, resume and retry.

import { path, send } from "../api.js";
import { eventsHref } from "../balance.js";
import { rowOf } from "../counts.js";
import { h } from "../dom.js";
import { Filters } from "../filters.js";
import { byName, duration, fullName, number, words } from "../format.js";
import { PagedList, slicePage } from "../list.js";
import { badge, button, code, heading, link, notice, row, small, time, toast } from "../widgets.js";

const CHANGES = {
  Pause: { change: { paused: true }, result: "Paused" },
  Resume: { change: { paused: false }, result: "Resumed" },
  "Retry now": { change: { retry_now: true }, result: "Retrying" },
};

const RECENT_MS = 600_000;
/** From worst to best. */
const STATES = ["removed", "paused", "breaker_open", "probing", "rejecting", "active"];

/** @typedef {Sink & { only?: string[] }} FleetSink `only` names the nodes in its state, if others are better. */

/**
 * One row per sink, with the counts of all nodes, the worst state and the last failure. Failing sinks come first.
 * @param {Status} status
 * @returns {FleetSink[]}
 */
export function fleetSinks({ sinks: all, now }) {
  const rows = [...Map.groupBy(all, fullName).values()].map((parts) => {
    const [worst] = parts.toSorted((a, b) => STATES.indexOf(stateOf(a)) - STATES.indexOf(stateOf(b)));
    const [failed] = parts.toSorted((a, b) => Number(b.last_failure_at) - Number(a.last_failure_at));
    const alike = parts.filter((part) => stateOf(part) === stateOf(worst));
    /** @param {(part: Api["SinkStatus"]) => Maybe<number>} value */
    const sum = (value) => parts.reduce((total, part) => total + (value(part) ?? 0), 0);
    const limited = parts.find(({ pace }) => pace?.limited_by)?.pace ?? null;
    const { type, paused, breaker, rejecting, next_probe_at } = worst;
    return {
      ...failed,
      ...{ type, paused, breaker, rejecting, next_probe_at, node: undefined },
      only: alike.length < parts.length ? alike.map(({ node }) => String(node)) : undefined,
      waiting: sum((part) => part.waiting),
      dead: sum((part) => part.dead),
      mismatches: sum((part) => part.mismatches),
      pace: limited && {
        ...limited,
        per_second: sum(({ pace }) => pace?.per_second),
        arrivals_per_second: sum(({ pace }) => pace?.arrivals_per_second),
        concurrency_limit: sum(({ pace }) => pace?.concurrency_limit),
        rate_limit: parts.every(({ pace }) => !pace || pace.rate_limit) ? sum(({ pace }) => pace?.rate_limit) : null,
        drain_ms: Math.max(...parts.map(({ pace }) => pace?.drain_ms ?? 0)),
      },
    };
  });
  return rows.sort((a, b) => urgencyOf(b, now) - urgencyOf(a, now) || byName(a, b));
}

/**
 * Ignores a backlog without failures, so that the rows of working sinks stay in place.
 * @param {Sink} sink
 * @param {number} now
 */
function urgencyOf({ breaker, rejecting, waiting, last_failure_at, dead, paused }, now) {
  const isRetrying = waiting > 0 && now - Number(last_failure_at) < RECENT_MS;
  if (!paused && (breaker !== "closed" || rejecting || isRetrying)) return 2;
  return Number(!!dead || paused);
}

/** @param {Sink} sink */
function paceOf({ pace }) {
  if (!pace?.limited_by) return null;
  const { drain_ms, per_second, arrivals_per_second } = pace;
  const spare = arrivals_per_second ? 1 - arrivals_per_second / per_second : 1;
  const rate = pace.rate_limit ? `${pace.rate_limit < 1 ? pace.rate_limit : number(pace.rate_limit)}/s, ` : "";
  return [
    small(
      `${number(pace.per_second)}/s, limited by ${pace.limited_by}: ${rate}${number(pace.concurrency_limit)} at once`,
    ),
    !!drain_ms &&
      small(spare > 0 ? `drains in ${duration(drain_ms / spare)}` : `growing: ${number(arrivals_per_second)}/s arrive`),
  ];
}

/** @param {Sink} sink */
function stateOf({ type, paused, breaker, rejecting }) {
  if (!type) return "removed";
  if (paused) return "paused";
  return { closed: rejecting ? "rejecting" : "active", open: "breaker_open", half_open: "probing" }[breaker];
}

/** @param {Sink} sink */
function failureOf({ last_failure, last_error, last_response, last_failure_at }) {
  const detail = [last_error, last_response].filter(Boolean).join(" ");
  const when = h("span", { class: "muted" }, time(last_failure_at));
  return last_failure && [words(last_failure), " ", when, small(code(detail))];
}

/**
 * The button for one change of a sink.
 * @param {Context} context
 * @param {Names} sink
 * @param {keyof typeof CHANGES} label
 */
export function changeSink(context, sink, label) {
  const [name, { change, result }] = [fullName(sink), CHANGES[label]];
  const apply = async () => {
    await send("PATCH", path("tenants", sink.tenant, "sources", sink.source, "sinks", sink.sink), change);
    toast(`${result} ${name}.`);
    await context.refresh();
  };
  return button(label, apply, { value: name, "aria-label": `${label} ${name}` });
}

/**
 * @param {Context} context
 * @param {Sink} sink
 */
function sinkActions(context, sink) {
  if (sink.paused) return row(changeSink(context, sink, "Resume"));
  return row(changeSink(context, sink, "Pause"), changeSink(context, sink, "Retry now"));
}

/**
 * @param {Context} context
 * @param {Api["Report"]} report
 * @param {Sink} sink
 */
function deliveredOf({ status }, report, { tenant, source, sink }) {
  const count = rowOf(report, { tenant, source })?.sinks.find((own) => own.sink === sink)?.deliveries.delivered;
  if (!count || !status.history) return number(count ?? (report.next ? null : 0));
  return h("a", { href: eventsHref(report, { tenant, source, sink, outcome: "delivered" }) }, number(count));
}

/**
 * @param {Context} context
 * @param {Api["Report"]} [report] adds a column for the deliveries of its period
 * @returns {Column<FleetSink>[]}
 */
export function sinkColumns(context, report) {
  /**
   * @param {string} page
   * @param {Sink} sink
   * @param {Maybe<number>} count
   */
  const countLink = (page, { tenant, source, sink }, count) =>
    count ? link(page, { tenant, source, sink }, number(count)) : number(count);
  /** @type {Column<Sink>[]} */
  const delivered = report ? [["Delivered", (sink) => deliveredOf(context, report, sink)]] : [];
  /** @param {Sink} sink */
  const name = ({ tenant, source, sink, type }) => [
    link("", { tenant, source, sink, period: context.params.period }, fullName({ tenant, source, sink })),
    h("span", { class: "muted" }, " ", type),
  ];
  return [
    ["Sink", name],
    [
      "State",
      (sink) => [
        badge(stateOf(sink)),
        small(sink.only && `on ${sink.only.join(", ")}`),
        !!sink.next_probe_at && small(["probe at ", time(sink.next_probe_at)]),
      ],
    ],
    ...delivered,
    ["Waiting now", (sink) => [countLink("waiting", sink, sink.waiting), paceOf(sink)]],
    ["Dead letters", (sink) => countLink("dead-letters", sink, sink.dead)],
    ["Last failure", failureOf],
    [context.canAct && "Actions", (sink) => context.canAct && sink.type && sinkActions(context, sink)],
  ];
}

/** @type {Page} */
export async function sinks(context) {
  const filters = new Filters("sinks", context, ["name"]);
  filters.suggest("name", context.status.sinks.map(fullName));
  /** @type {Sink[]} */
  let matches = [];
  const list = new PagedList({
    load: async (cursor) => slicePage(matches, cursor),
    columns: sinkColumns(context),
    whenEmpty: "No sinks match.",
  });
  const limit = await context.live(async (status) => {
    matches = fleetSinks(status).filter((sink) => fullName(sink).includes(context.params.name ?? ""));
    await list.show();
    const text = "There are more sinks than this list can show.";
    return (
      status.sinks_total > status.sinks.length &&
      notice("info", text, "Sinks with problems have priority. Find the others under Sources.")
    );
  });
  return [heading("Sinks", "Hooks for a paused or failing sink wait on disk."), filters.element, limit, list.element];
}
