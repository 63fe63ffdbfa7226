// Small line charts of the values that the page has sampled since it was opened.

import { h, svg } from "./dom.js";
import { count, duration } from "./times.js";

const KEPT_MS = 10 * 60_000;
const WIDTH = 300;
const HEIGHT = 70;

/** Creates a chart. `read` returns either a value to plot, or a pair of counters [a, b], for which the increase in a
 *  divided by the increase in b is plotted. `unit` is appended to each displayed value.
 */
export function series(title, read, unit = "") {
  const points = []; // [when, value]
  let before = null;

  function add(seen) {
    const at = performance.now();
    const value = read(seen);
    if (!Array.isArray(value)) points.push([at, value]);
    else if (before && value[1] > before[1]) points.push([at, (value[0] - before[0]) / (value[1] - before[1])]);
    else if (before) points.push([at, 0]);
    before = value;
    while (points.length && points[0][0] < at - KEPT_MS) points.shift();
  }

  function drawn() {
    const last = points.at(-1)?.[1] ?? 0;
    const most = Math.max(0, ...points.map(([, value]) => value));
    const [first, end] = [points[0]?.[0] ?? 0, points.at(-1)?.[0] ?? 0];
    const left = ([at]) => ((at - first) / Math.max(1, end - first)) * WIDTH;
    const top = ([, value]) => HEIGHT - 2 - (value / (most || 1)) * (HEIGHT - 6);
    const shown = (value) => `${count(Math.round(value * 100) / 100)}${unit}`;
    const since = duration(end - first);
    const line = points.map((point) => `${left(point)},${top(point)}`).join(" ");
    const text = `${title}: ${shown(last)} now, peak ${shown(most)} in the last ${since}`;
    return h(
      "figure",
      { key: title, class: "card" },
      h("figcaption", {}, title, h("strong", {}, shown(last))),
      svg(
        "svg",
        { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": text, preserveAspectRatio: "none" },
        points.length > 1 && svg("polyline", { points: line }),
      ),
      h("small", {}, `peak ${shown(most)} in the last ${since}`),
    );
  }

  return { add, drawn };
}
