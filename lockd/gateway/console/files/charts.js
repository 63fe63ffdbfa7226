// The charts of the overview. They are drawn by uPlot, which the page loads as a global.

import { isElection, lengthOf, rangeOf } from "./coverage.js";
import { h } from "./dom.js";
import { briefMoment, count, day, fromUntil, preciseDuration, timeOfDay } from "./times.js";

const HEIGHT = matchMedia("(max-width: 42rem)").matches ? 105 : 150;
const COMPACT = new Intl.NumberFormat(undefined, { notation: "compact", maximumSignificantDigits: 3 });
const AVERAGE = new Intl.NumberFormat(undefined, {
  maximumFractionDigits: 1,
  maximumSignificantDigits: 1,
  roundingPriority: "morePrecision",
});

// The node reports a total or an average for each step of the period, and never a peak. These objects describe one
// value and all values, given the length of a step and a prefix that marks a lower bound.
const TOTALS = {
  one: (value, step, bound) => `${bound}${count(value)} in ${step}`,
  all: (values, step, bound) => `per ${step}, ${bound}${count(values.reduce((sum, each) => sum + each, 0))} in total`,
};
const AVERAGES = {
  one: (value, step, bound) => `${bound}${AVERAGE.format(value)} on average over ${step}`,
  all: (values) => (values.some(Boolean) ? `average; peak ${count(peak(values))} or more` : "none"),
};

/** Returns a whole number that a count must have reached, given its averages, of which one is above zero. */
const peak = (averages) => Math.round(Math.max(1, ...averages));

const bound = ({ complete }) => (complete ? "" : "≥ ");

const CHARTS = [
  { title: "Grants", field: "grants", colour: "--hold", text: TOTALS },
  { title: "Waiting requests", field: "waiting", colour: "--wait", text: AVERAGES },
  { title: "Held locks", field: "held", colour: "--held", text: AVERAGES },
];

/** Returns a function that reads a colour from the style sheet, so that a chart follows the colour scheme. */
const colour =
  (name, opacity = "") =>
  () =>
    getComputedStyle(document.body).getPropertyValue(name).trim() + opacity;

/** Adds the charts to `parent`, and returns a function that draws an ActivityResponse in them.
 *  `picked` is called with {from, until} when the user clicks on a chart or drags across it.
 */
export function activityCharts(parent, picked) {
  const charts = CHARTS.map((kind) => chart(parent, kind, picked));
  return (activity) => charts.forEach((draw) => draw(activity));
}

function chart(parent, kind, picked) {
  const figure = h("small", {});
  const canvas = h("div", { class: "plot", role: "img", "aria-label": kind.title });
  parent.append(h("figure", { class: "card" }, h("figcaption", {}, kind.title, figure), canvas));
  let buckets = [];
  let coverage = { complete: true, gaps: [], outages: [] };
  let step = "";
  let summary = "";

  /** Returns the value of a bucket, or null if it is unknown. The chart is blank there, as 0 would mean no activity. */
  const valueOf = (bucket) => Number(bucket[kind.field]) || (bucket.complete ? 0 : null);

  function describe({ cursor }) {
    const bucket = buckets[cursor.idx];
    if (!bucket) return void (figure.textContent = summary);
    const value = valueOf(bucket) === null ? "unknown" : kind.text.one(valueOf(bucket), step, bound(bucket));
    const withSeconds = lengthOf(coverage) / buckets.length < 60_000;
    figure.textContent = `${timeOfDay(bucket.fromUnixMs, withSeconds)}: ${value}`;
  }

  const hooks = { setCursor: [describe], drawClear: [(plot) => shade(plot, coverage)] };
  const plot = new uPlot({ ...options(kind), width: canvas.clientWidth, hooks }, [[], []], canvas);
  pickRanges(plot, picked);
  new ResizeObserver(() => plot.setSize({ width: canvas.clientWidth, height: HEIGHT })).observe(canvas);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => plot.redraw());

  return (activity) => {
    ({ buckets, coverage } = activity);
    const [from, until] = [activity.coverage.fromUnixMs, activity.coverage.untilUnixMs].map(Number);
    const values = buckets.map(valueOf);
    step = preciseDuration((until - from) / buckets.length);
    summary = coverage.complete || values.some(Boolean) ? kind.text.all(values, step, bound(coverage)) : "unknown";
    // The last value is repeated at the end of the period, so that its step has a width.
    plot.setData([
      [...buckets.map((each) => Number(each.fromUnixMs)), until],
      [...values, values.at(-1)],
    ]);
    describe(plot);
    const highest = buckets[values.indexOf(Math.max(...values))];
    const when = values.some(Boolean) ? `, highest on ${briefMoment(highest.fromUnixMs)}` : "";
    canvas.ariaLabel = `${kind.title}, ${fromUntil(from, until)}: ${summary}${when}`;
  };
}

/** Returns the labels of the time axis. They have seconds only if that is needed to tell them apart. */
function timeLabels(times) {
  if (times.some((time) => time % 60_000)) return times.map((time) => timeOfDay(time, true));
  return times.map((time) => (timeOfDay(time) === "00:00" ? day(time) : timeOfDay(time)));
}

function options(kind) {
  const axis = { stroke: colour("--faint"), font: "12px system-ui, sans-serif", ticks: { show: false } };
  const paths = uPlot.paths.stepped({ align: 1 });
  return {
    height: HEIGHT,
    ms: 1,
    padding: [8, 28, 0, 0], // A label at the end of the time axis needs half of its width.
    legend: { show: false },
    cursor: { y: false, points: { show: false }, sync: { key: "activity" }, drag: { setScale: false } },
    scales: { y: { range: (_plot, _least, most) => [0, most > 0 ? most * 1.05 : 1] } },
    axes: [
      { ...axis, size: 24, space: 70, grid: { show: false }, values: (_plot, times) => timeLabels(times) },
      {
        ...axis,
        size: 42,
        grid: { stroke: colour("--line"), width: 1 },
        values: (_plot, all) => all.map(COMPACT.format),
      },
    ],
    series: [
      {},
      { stroke: colour(kind.colour), fill: colour(kind.colour, "33"), width: 1.5, paths, points: { show: false } },
    ],
  };
}

/** Shades the gaps in the history, and the outages. */
function shade(plot, { gaps, outages }) {
  const { left, top, width, height } = plot.bbox;
  const position = (time) => Math.max(left, Math.min(left + width, plot.valToPos(time, "x", true)));
  plot.ctx.save();
  for (const each of [...gaps.filter((gap) => gap.reason !== "GAP_REFUSALS"), ...outages]) {
    const [from, until] = rangeOf(each).map(position);
    plot.ctx.fillStyle = colour(each.reason || isElection(each) ? "--faint" : "--failed", "33")();
    plot.ctx.fillRect(from, top, Math.max(2, until - from), height);
  }
  plot.ctx.restore();
}

const CLICK_PX = 12; // A shorter drag counts as a click, which picks this many pixels on either side.

function pickRanges(plot, picked) {
  let start = null;
  const at = (event) =>
    Math.max(0, Math.min(plot.over.clientWidth, event.clientX - plot.over.getBoundingClientRect().left));
  plot.over.addEventListener("mousedown", (event) => (start = event.button === 0 ? at(event) : null));
  addEventListener("mouseup", (event) => {
    if (start === null || !plot.data[0].length) return;
    const [left, right] = [Math.min(start, at(event)), Math.max(start, at(event))];
    const margin = right - left < CLICK_PX ? CLICK_PX : 0;
    start = null;
    picked({
      from: Math.round(plot.posToVal(left - margin, "x")),
      until: Math.round(plot.posToVal(right + margin, "x")),
    });
  });
}
