// Reads the stored counts of a period, and divides them into the bars of a chart.

import { get } from "./api.js";

const [HOUR_MS, DAY_MS] = [3_600_000, 86_400_000];
const PAGE_MAX = 1000;
const AGE_MAX_MS = 10_000;
/** Before the console repeats a read unasked, it waits this many times as long as the read took. */
const REST_FACTOR = 10;
const REST_MAX_MS = 30_000;

/** @typedef {{ since: number, until: number, requests: Counts, deliveries: Counts }} Bar */
/** @typedef {{ report: Api["Report"], bars: Bar[] | null, timeline: Api["Timeline"] | null }} PeriodCounts */

/**
 * The time at which a read that has just ended may be repeated.
 * @param {number} start of the read, by `performance.now()`
 */
export const restAfter = (start) => start + Math.min(REST_MAX_MS, (performance.now() - start) * REST_FACTOR);

/**
 * Local midnight, some days ago.
 * @param {number} now
 * @param {number} days
 */
const midnight = (now, days) => new Date(now).setHours(-24 * days, 0, 0, 0);

/** @type {Record<string, { label: string, barMs: number, range: (now: number) => Query }>} */
export const PERIODS = {
  hour: { label: "Hour", barMs: HOUR_MS, range: (now) => ({ since: now - HOUR_MS }) },
  day: { label: "Day", barMs: HOUR_MS, range: (now) => ({ since: now - DAY_MS }) },
  yesterday: {
    label: "Yesterday",
    barMs: HOUR_MS,
    range: (now) => ({ since: midnight(now, 1), until: midnight(now, 0) - 1 }),
  },
  week: { label: "Week", barMs: 6 * HOUR_MS, range: (now) => ({ since: midnight(now, 7) }) },
  month: { label: "Month", barMs: DAY_MS, range: (now) => ({ since: midnight(now, 30) }) },
};

/** @param {Query} params */
export const periodOf = ({ period }) => (Object.hasOwn(PERIODS, String(period)) ? String(period) : "day");

/**
 * @param {Api["Report"]} report
 * @param {number} barMs
 */
function toBars({ hours, since, until }, barMs) {
  /** @type {Bar[]} */
  const bars = [];
  for (let at = since; at <= until; at += barMs) {
    bars.push({ since: at, until: at + barMs - 1, requests: {}, deliveries: {} });
  }
  for (const entry of hours) {
    const bar = bars[Math.floor((entry.at - since) / barMs)];
    if (!bar) continue;
    bar.deliveries.failed = (bar.deliveries.failed ?? 0) + (entry.failed_attempts ?? 0);
    for (const part of /** @type {const} */ (["requests", "deliveries"])) {
      for (const [name, count] of Object.entries(entry[part])) bar[part][name] = (bar[part][name] ?? 0) + count;
    }
  }
  return bars;
}

/**
 * @param {Status} status
 * @param {Names} names
 * @param {string} period
 * @returns {Promise<PeriodCounts>}
 */
async function read({ now }, names, period) {
  const { barMs, range } = PERIODS[period];
  /** @type {Api["Report"]} */
  const report = await get("report", { ...names, ...range(now), hourly: true, limit: PAGE_MAX });
  /** @type {PeriodCounts["timeline"]} */
  const timeline = ["hour", "day"].includes(period) ? await get("timeline", { ...names }).catch(() => null) : null;
  return { report, timeline, bars: timeline && period === "hour" ? null : toBars(report, barMs) };
}

/**
 * Returns a function for each status poll. It reads the counts again if they may have changed, and does so at once
 * after an action, or if the headline may have changed.
 * @param {Context} context
 * @param {Names} names
 * @returns {(status: Status) => Promise<PeriodCounts>}
 */
export function watchCounts(context, names) {
  /** @type {{ counts: PeriodCounts, flow: string, headline: string, restUntil: number } | undefined} */
  let last;
  return async (status) => {
    const { counters, queue, scope, problems } = status;
    const start = performance.now();
    const flow = JSON.stringify([counters, queue]);
    const causes = [queue.dead, queue.quarantined, scope, problems.map(({ id }) => id)];
    const headline = JSON.stringify([context.actionCount(), causes]);
    if (!last || headline !== last.headline || start >= last.restUntil + (flow === last.flow ? AGE_MAX_MS : 0)) {
      const counts = await read(status, names, periodOf(context.params));
      last = { counts, flow, headline, restUntil: restAfter(start) };
    }
    return last.counts;
  };
}

/**
 * The counts of a source in a report.
 * @param {Api["Report"]} report
 * @param {Names} names
 */
export const rowOf = ({ items }, { tenant, source }) => items.find(({ name }) => name === `${tenant}/${source}`);

/**
 * The report of the last day, with a row for each of these sources that has counts.
 * @param {Query} filter
 * @param {Names[]} sources
 */
export async function dayOf(filter, sources) {
  /** @type {Api["Report"]} */
  const report = await get("report", { ...filter, limit: PAGE_MAX });
  for (const { tenant, source } of sources.filter((names) => report.next && !rowOf(report, names))) {
    report.items.push(.../** @type {Api["Report"]} */ (await get("report", { tenant, source })).items);
  }
  return report;
}
