// Draws the timeline: a time axis, and a row of bars for each lock or owner.
//
// Each bar is a button, so that it can be focused and read aloud. Positions are set through the `style` property,
// which the Content-Security-Policy allows although it forbids the attribute.

import { rangeOf, unknownIn } from "./coverage.js";
import { byId, h, joined, said, saidOnOneLine } from "./dom.js";
import { ending, extent, extentOfRefusals, hasFailed, isWait, keyOf, timesOfRefusals } from "./spans.js";
import { briefMoment, count, day, plural, preciseDuration, timeOfDay } from "./times.js";

const LANE_PX = 22;
const THIN_LANE_PX = 8;
const THICK_LANES_MAX = 3; // With more lanes of one kind, one of several rows draws them thin and without text.
const LANES_MAX = 24;
const PADDING_PX = 7;
const TEXT_MIN_PX = 44;
const TICK_MIN_PX = 75;

const [SECOND, MINUTE, HOUR] = [1000, 60_000, 3_600_000];
const STEPS = [
  ...[1, 2, 5, 10, 15, 30].map((seconds) => seconds * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE),
  ...[1, 2, 3, 6, 12, 24, 48, 96, 168, 336].map((hours) => hours * HOUR),
];

/** Returns the labelled times of an axis, at round local times. */
function ticks({ from, until }, width) {
  const step = STEPS.find((each) => (each / (until - from)) * width >= TICK_MIN_PX) ?? STEPS.at(-1);
  const offsetAt = (time) => new Date(time).getTimezoneOffset() * MINUTE;
  const offset = offsetAt(from);
  const found = [];
  for (let even = Math.ceil((from - offset) / step) * step + offset; even <= until; even += step) {
    const time = step > HOUR ? even - offset + offsetAt(even) : even; // Daylight saving time may begin or end.
    const text = timeOfDay(time, step < MINUTE);
    found.push({ time, text: text === "00:00" ? day(time) : text });
  }
  return found;
}

/** Gives each bar the first lane in which it overlaps no other, and returns the number of lanes. */
function pack(bars) {
  const ends = [];
  for (const bar of bars) {
    let lane = bar.span ? ends.findIndex((end) => end <= bar.from) : 0;
    if (lane === -1) lane = ends.length < LANES_MAX ? ends.length : ends.indexOf(Math.min(...ends));
    bar.lane = lane;
    ends[lane] = Math.max(ends[lane] ?? 0, bar.span ? bar.until : 0);
  }
  return ends.length;
}

/** Returns the bar of a hold or a wait. Its text is `caption`, followed by the duration. */
function spanBar(span, caption) {
  const [owner, verb] = [span.owner || "an unnamed owner", isWait(span) ? "waited for" : "held"];
  const when = `${preciseDuration(span.durationMs)} from ${briefMoment(span.beganUnixMs, true)}`;
  return {
    ...extent(span),
    span,
    key: keyOf(span),
    isWait: isWait(span),
    hasFailed: hasFailed(span),
    text: `${caption} ${preciseDuration(span.durationMs)}`,
    label: `${owner} ${verb} ${span.name}, ${when}, ${ending(span)}`,
  };
}

function mergedBar(merged) {
  const what = `${count(merged.count)} ${isWait(merged) ? "waits" : "holds"}`;
  const failures = Number(merged.failures) ? `, of which ${count(merged.failures)} failed` : "";
  return {
    from: Number(merged.beganUnixMs),
    until: Number(merged.endedUnixMs),
    isWait: isWait(merged),
    hasFailed: Boolean(failures),
    label: `${what} from ${briefMoment(merged.beganUnixMs, true)}, ${preciseDuration(merged.totalMs)} in total${failures}. Zoom in`,
  };
}

function refusalBar(group) {
  const others = group.holds > 1 ? ` and ${plural(group.holds - 1, "other hold", "other holds")}` : "";
  const by = group.holder ? ` by ${group.holder.owner || "an unnamed owner"}${others}` : "";
  const first = `The first was by ${group.firstOwner || "an unnamed owner"}, for ${group.name}`;
  return {
    ...extentOfRefusals(group),
    isRefusal: true,
    label: `${plural(group.attempts, "attempt", "attempts")} turned away${by}, ${timesOfRefusals(group)}. ${first}`,
  };
}

/** Creates the chart in `root`. `rowLink` returns the address that a row's label leads to. */
export function timelineChart(root, rowLink) {
  const [axis, grid, list] = ["axis", "grid", "rows"].map(byId);
  const barOf = new WeakMap();
  let rows = []; // The bars of each row, by start time.
  let view = null;
  let shaded = []; // The gaps in the history, and the outages.
  let blamed = new Set();
  let selected = null;
  let current = null; // The one bar that the Tab key stops at.

  const percent = (time) => (100 * (time - view.from)) / (view.until - view.from);

  function place(element, from, until) {
    const [left, right] = [from, until].map((time) => Math.max(0, Math.min(100, percent(time))));
    element.style.left = `${left}%`;
    element.style.width = `${right - left}%`;
    return (right - left) / 100;
  }

  function rowElement(row, bars, index) {
    // An owner's waits lead up to its holds, so they share lanes. A lock's queue goes below its holders.
    const spans = bars.filter((bar) => !bar.isRefusal);
    const groups = row.isOwner ? [spans] : [spans.filter((bar) => !bar.isWait), spans.filter((bar) => bar.isWait)];
    groups.push(bars.filter((bar) => bar.isRefusal));
    let top = PADDING_PX;
    for (const group of groups) {
      const lanes = pack(group);
      const height = lanes > THICK_LANES_MAX && rows.length > 1 ? THIN_LANE_PX : LANE_PX;
      for (const bar of group) addElement(Object.assign(bar, { row: index }), top + bar.lane * height, height);
      top += lanes * height;
    }
    const track = h(
      "div",
      { class: "track" },
      bars.map((bar) => bar.element),
    );
    track.style.minHeight = `${top + PADDING_PX}px`;
    const waited = Number(row.waits) > 0 && h("b", {}, `waited ${preciseDuration(row.waitedMs)}`);
    const refused = Number(row.refused) > 0 && h("b", { class: "bad" }, `${count(row.refused)} turned away`);
    const label = row.isTotal ? `${row.label}… (uncontended)` : row.label || "an unnamed owner";
    const link = h("a", { href: rowLink(row), class: row.isOwner ? "" : "name", tabindex: -1 }, said(label));
    const totals = h("small", {}, joined([waited, refused, plural(row.holds, "hold", "holds")].filter(Boolean), " · "));
    return h("li", { class: row.isContext && "context" }, h("div", { class: "label" }, link, totals), track);
  }

  function addElement(bar, top, height) {
    const kinds = ["bar", bar.isWait ? "wait" : "hold", !bar.span && "merged", bar.hasFailed && "failed"];
    const text = bar.span && height === LANE_PX && bar.text;
    const props = {
      type: "button",
      class: bar.isRefusal ? "bar refused" : kinds.filter(Boolean).join(" "),
      tabindex: -1,
      title: bar.label,
      "aria-label": text ? `${bar.label}; ${text}` : bar.label, // Voice control needs the visible text in the name.
    };
    bar.element = h("button", props, text && saidOnOneLine(text));
    bar.element.style.top = `${top}px`;
    bar.element.style.height = `${height - 2}px`;
    barOf.set(bar.element, bar);
  }

  function move(to) {
    view = to;
    const width = axis.clientWidth;
    const marks = ticks(view, width);
    const at = (element, time) => {
      element.style.left = `${percent(time)}%`;
      return element;
    };
    axis.replaceChildren(
      ...marks
        .filter(({ time }) => ((100 - percent(time)) * width) / 100 > TEXT_MIN_PX)
        .map(({ time, text }) => at(h("span", {}, text), time)),
    );
    const visible = shaded.filter((each) => each.untilUnixMs >= view.from && each.fromUnixMs <= view.until);
    const bands = visible.map((each) => {
      const band = h("div", { class: each.reason ? "gap" : "outage" });
      place(band, ...rangeOf(each));
      return band;
    });
    grid.replaceChildren(...bands, ...marks.map(({ time }) => at(h("i"), time)));
    for (const bar of rows.flat()) {
      bar.element.classList.toggle("narrow", place(bar.element, bar.from, bar.until) * width < TEXT_MIN_PX);
      bar.element.classList.toggle("outside", bar.until < view.from || bar.from > view.until);
    }
  }

  function makeCurrent(bar) {
    if (current) current.element.tabIndex = -1;
    current = bar;
    if (bar) bar.element.tabIndex = 0;
  }

  function mark() {
    for (const bar of rows.flat()) {
      bar.element.classList.toggle("blamed", blamed.has(bar.key));
      bar.element.ariaCurrent = bar === selected ? "true" : null;
    }
  }

  /** Returns the bar of a row that is closest to a time. */
  function nearest(row, time) {
    const distance = (bar) => Math.max(0, bar.from - time, time - bar.until);
    return rows[row]?.reduce((best, bar) => (best && distance(best) <= distance(bar) ? best : bar), null);
  }

  const middle = (bar) => (Math.max(bar.from, view.from) + Math.min(bar.until, view.until)) / 2;

  function draw(found, period, coverage) {
    const [before, hadFocus] = [current, root.contains(document.activeElement)];
    // A bar names what its row does not: the owner, or the lock unless the only lock has a row of its own.
    const isOneLock = new Set(found.flatMap((row) => row.spans.map((span) => span.name))).size === 1;
    const hasLockRow = isOneLock && found.some((row) => !row.isOwner && !row.isTotal);
    function caption(row, span) {
      if (!row.isOwner) return `${span.owner || "an unnamed owner"} ·`;
      return !hasLockRow ? `${span.name} ·` : isWait(span) ? "waited" : "held";
    }
    rows = found.map((row) =>
      [
        ...row.spans.map((span) => spanBar(span, caption(row, span))),
        ...row.merged.map(mergedBar),
        ...row.refusals.map(refusalBar),
      ].sort((one, other) => one.from - other.from),
    );
    shaded = [...unknownIn(coverage), ...coverage.outages];
    list.replaceChildren(...found.map((row, index) => rowElement(row, rows[index], index)));
    move(period);
    mark();
    const same = before?.key && rows.flat().find((bar) => bar.key === before.key);
    const longestWait = rows
      .find((bars) => bars.some((bar) => bar.isWait))
      ?.filter((bar) => bar.isWait)
      .sort((one, other) => other.until - other.from - (one.until - one.from))[0];
    makeCurrent(
      same ||
        (hadFocus && before && nearest(Math.min(before.row, rows.length - 1), middle(before))) ||
        longestWait ||
        rows[0]?.[0],
    );
    if (hadFocus) (current?.element ?? root).focus({ preventScroll: true });
  }

  new ResizeObserver(() => view && move(view)).observe(axis);
  root.addEventListener("focusin", (event) => barOf.has(event.target) && makeCurrent(barOf.get(event.target)));

  return {
    root,
    axis,
    draw,
    move,
    middle,
    width: () => axis.clientWidth,
    current: () => current,
    barAt: (element) => barOf.get(element.closest(".bar")),
    find: (span) => rows.flat().find((bar) => bar.key === keyOf(span)) ?? null,
    /** Returns the bar that is `steps` further along in the same row, or the last one in that direction. */
    along: (bar, steps) =>
      rows[bar.row][Math.max(0, Math.min(rows[bar.row].length - 1, rows[bar.row].indexOf(bar) + steps))],
    /** Returns the closest bar in the row that is `steps` further down. */
    across: (bar, steps) => nearest(bar.row + steps, middle(bar)),
    reveal: (bar) => bar.element.scrollIntoView({ block: "nearest" }),
    /** Marks a bar as selected. With null, it clears the selection and returns the focus to the chart. */
    select(bar) {
      if (!bar && byId("details").contains(document.activeElement)) (current?.element ?? root).focus();
      selected = bar;
      if (bar) makeCurrent(bar);
      mark();
    },
    /** Highlights the holds that were in the way of the selected wait. */
    blame(spans) {
      blamed = new Set(spans.map(keyOf));
      mark();
    },
  };
}
