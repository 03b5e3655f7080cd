// A line chart over time, in SVG.

import { h, svg } from "./dom.js";
import { localTime } from "./format.js";
import { card, row } from "./widgets.js";

const [WIDTH, HEIGHT] = [520, 160];
const [LEFT, RIGHT, TOP, BOTTOM] = [62, 504, 16, 132];
const SPAN_MIN_MS = 60_000;

/** @typedef {{ name: string, tone: Tone, values: (number | null)[] }} Series A null value leaves a gap. */

/**
 * Rounds up to a value that suits an axis.
 * @param {number} value
 */
function axisMax(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 4, 6].find((step) => step * power >= value) ?? 10);
}

/**
 * @param {string} title
 * @param {number[]} times
 * @param {Series[]} series
 * @param {(value: Maybe<number>) => string} format
 */
export function chart(title, times, series, format) {
  const end = times[times.length - 1];
  const start = Math.min(times[0], end - SPAN_MIN_MS);
  const max = axisMax(Math.max(1, ...series.flatMap(({ values }) => values.map(Number))));
  /** @param {number} ms */
  const x = (ms) => LEFT + ((ms - start) / (end - start)) * (RIGHT - LEFT);
  /** @param {number} value */
  const y = (value) => BOTTOM - (value / max) * (BOTTOM - TOP);

  const grid = [0, max / 2, max].map((value) => [
    svg("line", { x1: LEFT, x2: RIGHT, y1: y(value), y2: y(value) }),
    svg("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
  ]);
  const ticks = Object.entries({ start, middle: (start + end) / 2, end }).map(([anchor, ms]) =>
    svg("text", { x: x(ms), y: BOTTOM + 18, "text-anchor": anchor }, localTime(ms).slice(11)),
  );
  const lines = series.map(({ tone, values }) => {
    const steps = values.map((value, index) => {
      if (value === null) return "";
      const point = `${x(times[index]).toFixed(1)} ${y(value).toFixed(1)}`;
      return typeof values[index - 1] === "number" ? `L${point}` : `M${point}h0`;
    });
    return svg("path", { class: tone, d: steps.join("") });
  });
  const legend = series.map(({ name, tone, values }) =>
    h("span", { class: `legend ${tone}` }, `${name} ${format(values.at(-1))}`),
  );
  const attributes = { class: "chart", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": title };
  return card(title, svg("svg", attributes, grid, ticks, lines.reverse()), row(legend));
}
