// The contention report: who made others wait in a period, on which locks, and what went wrong.

import { scan } from "./api.js";
import { hasAllWaits, showCoverage, unknownIn } from "./coverage.js";
import { byId, cell, gauge, h, put, said, showItems, tableRow } from "./dom.js";
import { searchForm } from "./forms.js";
import { button, live } from "./frame.js";
import { lockLink, ownerLink, pageUrl } from "./links.js";
import { periodPicker } from "./period.js";
import { timelineOf, timelineOfRefusals, timesOfRefusals } from "./spans.js";
import { briefMoment, count, fromUntil, plural, preciseDuration } from "./times.js";

const [ROWS, ROWS_MAX] = [10, 100];
const EVERY_MS = 120_000;
const TYPING_MS = 400;

const form = byId("search");
const period = periodPicker("24h", search);
const wanted = searchForm(form, search, TYPING_MS);

function search() {
  byId("results").ariaBusy = "true";
  reload();
}

const limit = () => (wanted().rows ? ROWS_MAX : ROWS);
const load = (signal) => scan("report", { ...period.query(), prefix: wanted().prefix, limit: limit() }, signal);
const timeline = (fields) => pageUrl("timeline", { prefix: wanted().prefix, ...period.fields(), ...fields });

function show(report) {
  const { coverage, totals } = report;
  byId("results").hidden = false;
  byId("results").ariaBusy = null;
  byId("summary").textContent = fromUntil(Number(coverage.fromUnixMs), Number(coverage.untilUnixMs));
  byId("timeline").href = timeline();
  showCoverage(coverage);
  put(byId("totals"), tiles(totals, coverage));
  const isKnown = !unknownIn(coverage).length && !coverage.outages.length;
  byId("none").hidden = !isKnown || ["waits", "refused", "expiries", "breaks"].some((name) => Number(totals[name]));
  const subject = Number(coverage.standbyWaits) ? "Apart from standby hosts, no request" : "No request";
  byId("none").textContent = `${subject} waited or was turned away in this period, and no lock expired or was broken.`;
  table("holders", report.holders, totals.blockingOwners, holderRow);
  table("refusals", report.refusals, totals.refusalGroups, refusalRow);
  table("names", report.names, totals.contendedNames, (row, top) => contentionRow(row, top, nameLink));
  table("patterns", report.patterns, null, (row, top) => contentionRow(row, top, patternLink));
  for (const part of ["timeouts", "expiries", "breaks"]) table(part, report[part], totals[part], spanRow);
  const [outage, unknown] = [Number(totals.outageWaitMs), totals.unattributedMs - totals.outageWaitMs];
  put(
    byId("unattributed"),
    outage > 0 && `For ${preciseDuration(outage)} of waiting the cluster had no leader. `,
    unknown > 0 && `For ${preciseDuration(unknown)} of waiting no holder is known, for example during lock delays.`,
  );
}

/** Returns the totals. One that a gap in the history affects is shown as a lower bound, and never as zero. */
function tiles(totals, coverage) {
  const gaps = unknownIn(coverage);
  function tile(label, value, { isExact = hasAllWaits(coverage), format = count, kind = "", part } = {}) {
    const isZero = !Number(value);
    const text = isExact ? format(value) : isZero ? "unknown" : `≥\u00a0${format(value)}`;
    const figure = part && !isZero ? h("a", { href: `#${part}-part` }, text) : text;
    return h("div", { class: `card ${isZero ? "" : kind}` }, h("dt", {}, label), h("dd", {}, figure));
  }
  return [
    tile("Time waited", totals.waitedMs, { format: preciseDuration, kind: "waited" }),
    tile("Waits", totals.waits),
    tile("Holds", totals.holds, { isExact: coverage.complete }),
    tile("Turned away", totals.refused, { isExact: !gaps.length, kind: "failed", part: "refusals" }),
    tile("Timeouts", totals.timeouts, { kind: "failed", part: "timeouts" }),
    tile("Expiries", totals.expiries, { kind: "failed", part: "expiries" }),
    tile("Breaks", totals.breaks, { kind: "failed", part: "breaks" }),
  ];
}

/** Fills one of the tables. `total` is the number of rows that exist, or null if that is unknown.
 *  `line` gets a row and the top row, against which it is ranked.
 */
function table(id, rows, total, line) {
  const lines = rows.map((row) => line(row, rows[0]));
  showItems(id, lines);
  const isCut = total === null ? rows.length === limit() : Number(total) > rows.length;
  put(byId(`${id}-more`), isCut && [total !== null && `The first ${count(rows.length)} of ${count(total)}. `, more()]);
}

function more() {
  if (limit() === ROWS_MAX) return h("a", { href: timeline() }, "See the rest on the timeline");
  const showMore = () => {
    form.elements.rows.value = ROWS_MAX;
    form.requestSubmit();
  };
  return button(`Show up to ${ROWS_MAX}`, showMore, "quiet");
}

const ranked = (label, value, most, format = preciseDuration) =>
  cell(label, h("span", { class: "ranked" }, h("b", {}, format(value)), gauge(value / most, "waits")));

const began = (span) => h("a", { href: timelineOf(span) }, briefMoment(span.beganUnixMs, true));

const inHolds = (holds) => holds > 1 && h("small", {}, `in ${count(holds)} holds`);
const reasonOf = (hold) => hold?.reason && h("small", {}, said(hold.reason));
const heldFor = (hold) => hold && [preciseDuration(hold.durationMs), hold.endedUnixMs === "0" && " so far"];

function holderRow({ owner, causedWaitMs, holds, worst }, top) {
  return tableRow({ key: owner }, [ownerLink(owner, period.fields()), inHolds(holds)], [
    ranked("Others waited", causedWaitMs, top.causedWaitMs),
    cell("Worst hold", lockLink(worst.name, period.fields()), worst.tree && " (tree)", reasonOf(worst)),
    cell("Held for", heldFor(worst)),
    cell("From", began(worst)),
  ]);
}

function refusalRow(row, top) {
  const { holder, holds } = row;
  const owner = holder ? ownerLink(holder.owner, period.fields()) : "no known holder";
  return tableRow({}, [owner, inHolds(holds)], [
    ranked("Attempts", row.attempts, top.attempts, count),
    cell("Lock", lockLink(row.name, period.fields()), row.tree && " (tree)", reasonOf(holder)),
    cell("Held for", heldFor(holder)),
    cell("When", h("a", { href: timelineOfRefusals(row) }, timesOfRefusals(row))),
  ]);
}

function nameLink({ name, tree }) {
  const href = timeline({ prefix: tree ? name : "", name: tree ? "" : name, by: "owner" });
  return [h("a", { href, class: "name" }, said(name)), tree && " (tree)"];
}

function patternLink({ name, names }) {
  // The timeline has no patterns. It comes close with the text before the first * and the longest text after one.
  const [prefix, ...rest] = name.split("*");
  const find = rest.reduce((one, other) => (other.length > one.length ? other : one), "");
  const link = h("a", { href: timeline({ prefix: prefix || wanted().prefix, find }), class: "name" }, said(name));
  return [link, h("small", {}, plural(names, "lock", "locks"))];
}

function contentionRow(row, top, link) {
  return tableRow({ key: `${row.tree} ${row.name}` }, link(row), [
    ranked("Time waited", row.waitedMs, top.waitedMs),
    cell("Waits", count(row.waits)),
    cell("Longest wait", preciseDuration(row.longestWaitMs)),
    cell("Timeouts", row.timeouts > 0 && count(row.timeouts)),
  ]);
}

function spanRow(span) {
  const why =
    span.end === "EVENT_BROKEN"
      ? [said(span.by || "someone"), span.why && [": ", said(span.why)]]
      : span.reason && said(span.reason);
  return tableRow({}, ownerLink(span.owner, period.fields()), [
    cell("Lock", lockLink(span.name, period.fields())),
    cell(span.end === "EVENT_BROKEN" ? "Broken by" : "Reason", why || null),
    cell(span.kind === "SPAN_WAIT" ? "Waited" : "Held for", preciseDuration(span.durationMs)),
    cell("From", began(span)),
  ]);
}

const reload = live(load, show, EVERY_MS, { ticks: false });
