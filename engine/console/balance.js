// Shows what became of the hooks of a period: the result in a sentence, the counts, and their charts.

import { barChart } from "./chart.js";
import { PERIODS, periodOf } from "./counts.js";
import { h } from "./dom.js";
import { LEVELS, duration, localTime, number, plural, words } from "./format.js";
import { describeGap, settleButton } from "./gaps.js";
import { href, markdown, row, small } from "./widgets.js";

/** @type {Record<string, string>} */
const INEXACT = {
  crash: "crashed, so duplicates, refusals, filtered hooks and ends in quarantine may be undercounted",
  host_loss: "was restored or rescued from a backup, so hooks may be lost, uncounted or counted twice",
  data_loss: "lost stored data, so hooks may be missing or counted twice",
  not_counted: "has no complete counts",
};
/** @type {Record<Api["DownPeriod"]["cause"], string>} */
const DOWN = {
  restart: "restarted, and requests waited",
  stop: "was stopped",
  crash: "crashed",
  restore: "was lost after its last backup",
  certificate: "had no valid certificate",
  stall: "was suspended",
};
const PERIODS_SHOWN = 3;
const MINUTE_MS = 60_000;
const MINUTES_MIN = 30;

/** @param {number} ms */
const minute = (ms) => localTime(ms).slice(0, 16);

/**
 * The counts above 0, such as `3 waiting, 1 dead`.
 * @param {Counts} counts
 */
const listed = (counts) =>
  Object.entries(counts)
    .flatMap(([name, count]) => (count ? `${number(count)} ${words(name)}` : []))
    .join(", ");

/**
 * The address of the events behind a count.
 * @param {{ since: number, until: number }} period
 * @param {Query} filter
 */
export function eventsHref(period, filter) {
  const [since, until] = [period.since, period.until].map((ms) => new Date(ms).toISOString());
  return href("events", { ...filter, since, until });
}

/**
 * @param {string} page
 * @param {Query} params
 */
export function periodChoice(page, params) {
  const links = Object.entries(PERIODS).map(([period, { label }]) => {
    return h("a", { href: href(page, { ...params, period }), "aria-current": period === periodOf(params) }, label);
  });
  return h("div", { class: "segments", role: "group", "aria-label": "Period" }, links);
}

/**
 * Red means that action is needed, and grey that an operator has deleted hooks.
 * @param {Status} status
 * @param {Names} names
 * @param {Api["Report"]} report
 * @returns {Tone}
 */
function toneOf(status, names, report) {
  const { verdict, strict_verdict, expected_verdict, requests, deliveries, older, findings, missed, inexact } = report;
  // Running deliveries are normal.
  if ((expected_verdict ?? strict_verdict ?? verdict) === "delivered") {
    return verdict === "failed" ? "warn" : "good";
  }
  const hasError = status.problems.some(
    ({ severity, acknowledged_until, subject }) =>
      severity === "error" &&
      !acknowledged_until &&
      LEVELS.every((level) => !names[level] || !subject?.[level] || names[level] === subject[level]),
  );
  const lost = [deliveries.dead, older?.dead, deliveries.damaged, deliveries.difference, requests.difference];
  if (hasError || lost.some(Boolean) || findings.some((found) => found.verdict === "failed")) return "bad";
  const open = [deliveries.waiting, older?.waiting, deliveries.discarded, requests.in_quarantine, requests.expired];
  const isSettled = !open.some(Boolean) && ![findings, missed, inexact].some((list) => list?.length);
  return isSettled && deliveries.purged + deliveries.erased > 0 ? "muted" : "warn";
}

/** @param {Api["MissedEvents"]} missed */
function missedNote(missed) {
  const end = missed.daily_until ? ` This leaves the daily check at ${minute(missed.daily_until)}.` : "";
  return describeGap(missed) + end;
}

/**
 * @param {Context} context
 * @param {Status} status
 * @param {Names} names
 * @param {Api["Report"]} report
 */
export function balance(context, status, names, report) {
  const { requests, since, until, kept_since, inexact, down = [], down_kept_since, missed = [], unverified } = report;
  const { accepted, replayed, taken_over, delivered, waiting, dead, difference, ...ends } = report.deliveries;
  /** @type {(label: string, count: number, filter: Query | null, more?: { tone?: Tone, detail?: string }) => Child} */
  const figure = (label, count, filter, { tone, detail } = {}) => {
    const target = !!status.history && count > 0 && !!filter && eventsHref(report, { ...names, ...filter });
    const value = h("strong", { class: count > 0 && tone }, number(count));
    return h(target ? "a" : "div", { class: "figure", href: target }, small(label), value, small(detail));
  };
  /** @param {string} text */
  const sign = (text) => h("span", { class: "sign" }, text);
  const others = Object.values(ends).reduce((sum, count) => sum + count);
  const tone = toneOf(status, names, report);
  const longestDown = down.toSorted((a, b) => b.until - b.from - (a.until - a.from)).slice(0, PERIODS_SHOWN);
  const notes = [
    ...report.findings.map(({ node, message, next_step }) => `${node ? `${node}: ` : ""}${message} ${next_step}`),
    ...missed.slice(0, PERIODS_SHOWN).map(missedNote),
    missed.length > PERIODS_SHOWN && `More sources that may have missed events: ${missed.length - PERIODS_SHOWN}.`,
    ...(report.settled ?? []).slice(0, PERIODS_SHOWN).map((own) => `Settled: ${describeGap(own)}`),
    ...longestDown.map(({ node, from, until: to, cause }) => {
      const label = cause === "restore" ? "No record" : "Down";
      return `${label} for ${duration(to - from)} from ${localTime(from)}: ${node ?? "the node"} ${DOWN[cause]}.`;
    }),
    down.length > PERIODS_SHOWN && `Shorter periods of downtime: ${down.length - PERIODS_SHOWN}.`,
    ...inexact.slice(0, PERIODS_SHOWN).map(({ node, from, until: to, cause }) => {
      return `Inexact from ${minute(from)} to ${minute(to)}: ${node ?? "the node"} ${INEXACT[cause]}.`;
    }),
    inexact.length > PERIODS_SHOWN && `More inexact periods: ${inexact.length - PERIODS_SHOWN}.`,
    kept_since > since && `Counts before ${minute(kept_since)} are no longer kept.`,
    down_kept_since > since && `Down periods before ${minute(down_kept_since)} are not recorded.`,
    !!unverified?.dropped && `Unverified requests that were dropped at a limit: ${number(unverified.dropped)}.`,
    !!unverified?.dropped_of_verified_clients &&
      `Dropped requests from an address that had sent verified hooks: ${number(unverified.dropped_of_verified_clients)}.`,
    !!unverified?.failed_handshakes && `Failed TLS handshakes: ${number(unverified.failed_handshakes)}.`,
  ].filter(Boolean);
  const period = until < status.now ? `from ${minute(since)} to ${minute(until)}` : `since ${minute(since)}`;
  const ofSources = [
    figure("Accepted", requests.accepted, { sink: null, outcome: "accepted" }),
    figure("Duplicates", requests.duplicates, null),
    figure("Refused", requests.refused, { sink: null, state: "refused" }, { tone: "warn" }),
    figure("In quarantine", requests.in_quarantine, { sink: null, state: "quarantined" }, { tone: "warn" }),
  ];
  const ofSinks = [
    figure("Deliveries", accepted + replayed + taken_over, null, { detail: listed({ replayed, taken_over }) }),
    sign(difference ? "≠" : "="),
    figure("Delivered", delivered, { outcome: "delivered" }, { tone: "good" }),
    sign("+"),
    figure("Waiting", waiting, { outcome: "waiting" }, { tone: "info" }),
    sign("+"),
    figure("Dead", dead, { outcome: "dead" }, { tone: "bad" }),
    others > 0 && [
      sign("+"),
      others === ends.filtered
        ? figure("Filtered", others, { outcome: "filtered" })
        : figure("Other", others, null, { detail: listed(ends) }),
    ],
  ];
  return h(
    "section",
    { class: "card balance", "aria-label": "Balance" },
    h(
      "div",
      { class: "row spread" },
      h("h2", { class: `dot ${tone}` }, markdown(report.headline || report.summary)),
      row(small(`Hooks received ${period}`), settleButton(context, names, report)),
    ),
    h("div", { class: "figures" }, h("div", {}, ofSources), h("div", {}, ofSinks)),
    notes.length > 0 &&
      h(
        "details",
        { class: "more" },
        h("summary", {}, plural(notes.length, "note")),
        h(
          "div",
          { class: "padded" },
          notes.map((note) => small(markdown(String(note)))),
        ),
      ),
  );
}

/** @type {Record<"deliveries" | "requests", { name: string, tone: Tone, filter: Query }[]>} */
const SERIES = {
  deliveries: [
    { name: "delivered", tone: "accent", filter: { outcome: "delivered" } },
    { name: "waiting", tone: "info", filter: { outcome: "waiting" } },
    { name: "purged", tone: "muted", filter: { outcome: "purged" } },
    { name: "discarded", tone: "warn", filter: { outcome: "discarded" } },
    { name: "dead", tone: "bad", filter: { outcome: "dead" } },
  ],
  requests: [
    { name: "accepted", tone: "accent", filter: { outcome: "accepted" } },
    { name: "quarantined", tone: "warn", filter: { outcome: "quarantined" } },
    { name: "refused", tone: "bad", filter: { state: "refused" } },
  ],
};

/**
 * @param {Status} status
 * @param {Names} names
 * @param {import("./counts.js").Bar[]} counts
 * @param {keyof typeof SERIES} part
 * @param {Child} [note]
 */
function countChart(status, names, counts, part, note) {
  const isOfSinks = part === "deliveries";
  const bars = counts.map((bar) => {
    /** @param {Query} filter */
    const target = (filter) =>
      !!status.history && eventsHref(bar, { ...names, sink: isOfSinks && names.sink, ...filter });
    const parts = SERIES[part].map(({ name, tone, filter }) => ({
      name,
      tone,
      count: bar[part][name],
      href: target(filter),
    }));
    return { ...bar, href: target({ outcome: isOfSinks && "accepted" }), parts: parts.filter(({ count }) => count) };
  });
  return barChart(isOfSinks ? "Deliveries" : "Requests", bars, note);
}

/**
 * Shows an outage even after all of its hooks have been delivered.
 * @param {import("./counts.js").Bar[]} counts
 */
function failureChart(counts) {
  const bars = counts.map((bar) => {
    /** @type {import("./chart.js").Part} */
    const part = { name: "failed", tone: "bad", count: bar.deliveries.failed };
    return { ...bar, parts: part.count ? [part] : [] };
  });
  return barChart("Failed attempts", bars);
}

/**
 * The charts of a period, the most important first.
 * @param {Status} status
 * @param {Names} names
 * @param {import("./counts.js").PeriodCounts} counts
 */
export function countCharts(status, names, { report, bars, timeline }) {
  const deliveries = bars ? [countChart(status, names, bars, "deliveries"), failureChart(bars)] : [];
  if (!timeline) return [...deliveries, bars && countChart(status, names, bars, "requests")];
  const { minutes, kept_since, nodes, scope } = timeline;
  // The clock of another node may be far ahead.
  const end = (minutes.findLast(({ at }) => at <= status.now + MINUTE_MS) ?? minutes[0]).at;
  const start = Math.min(Math.max(minutes[0].at, report.since), end - MINUTES_MIN * MINUTE_MS);
  const shown = Array.from({ length: (end - start) / MINUTE_MS + 1 }, (_, index) => {
    const since = start + index * MINUTE_MS;
    const counts = /** @type {Counts} */ (minutes.find(({ at }) => at === since) ?? {});
    return { since, until: since + MINUTE_MS - 1, requests: counts, deliveries: counts };
  });
  const note = [
    kept_since > start && ` since ${minute(kept_since).slice(11)}`,
    nodes?.length !== scope?.answered.length && ` on ${nodes?.join(", ")}`,
  ];
  /** @type {(title: string, tones: Record<string, Tone>, format?: typeof duration) => Child} */
  const ofSinks = (title, tones, format) => {
    const columns = shown.map((bar) => {
      const series = Object.entries(tones).filter(([key]) => bar.deliveries[key]);
      const parts = series.map(([key, tone]) => ({ name: key.replace("_ms", ""), tone, count: bar.deliveries[key] }));
      return { ...bar, parts };
    });
    return barChart(title, columns, note, format);
  };
  return [
    ...deliveries,
    ofSinks("Attempts", { delivered: "accent", failed: "bad" }),
    ofSinks("Backlog", { waiting: "info" }),
    ofSinks("Longest delay", { delay_ms: "warn" }, duration),
    countChart(status, names, bars ?? shown, "requests", !bars && note),
  ];
}
