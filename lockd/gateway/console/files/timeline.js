// The timeline page. Its address holds the period, the filters, the page of rows and the selected bar.

import { scan, unlessRefused } from "./api.js";
import { showCoverage } from "./coverage.js";
import { byId, h, put, said } from "./dom.js";
import { fromAddress, searchForm, setAddress } from "./forms.js";
import { button, live, node } from "./frame.js";
import { onlyOwner, pageUrl } from "./links.js";
import { LONGEST_MS, periodPicker, queryOf } from "./period.js";
import { around, isWait, keyOf, selection } from "./spans.js";
import { timelineChart } from "./timeline_chart.js";
import { detailsPanel } from "./timeline_details.js";
import { fittedPeriod } from "./timeline_fit.js";
import { timelineInput } from "./timeline_input.js";
import { count, fromUntil, plural } from "./times.js";

const ROWS = 50;
const OFFSET_MAX = 10_000;
const EVERY_MS = 120_000;
const SETTLE_MS = 300; // The node is asked only after typing, zooming or panning has paused for this long.
const SHORTEST_MS = 1000;
const PIXELS_PER_COLUMN = 4;
const COLUMNS_MAX = 4000;
const ROUTINE_ROWS_MAX = 20; // The node sends the totals of only this many prefixes.
const USUAL_PERIOD = "24h";

const form = byId("search");
const period = periodPicker(USUAL_PERIOD, search);
period.suggest({ last: USUAL_PERIOD });
const wanted = searchForm(form, search, SETTLE_MS);
const chart = timelineChart(byId("chart"), rowLink);
const details = detailsPanel({ closed: deselect, zoom: (range) => moveTo(around(range)), blamed: chart.blame });

let view = null; // The period that is drawn, which runs ahead of the data while the user zooms or pans.
let settling = 0;

const pageNumber = () => Math.min(Math.max(1, Math.floor(Number(fromAddress("page"))) || 1), OFFSET_MAX / ROWS + 1);

function turnTo(page) {
  setAddress({ page: page > 1 && page });
  byId("chart").ariaBusy = "true";
  reload();
}

function search() {
  turnTo(1);
}

/** Loads the period that the user has chosen, or else the one that has records. */
async function load(signal) {
  if (period.chosen()) return loadPeriod(period.chosen(), signal);
  const { by, ...filters } = wanted();
  let found = await loadPeriod({ last: USUAL_PERIOD }, signal);
  // A search that finds nothing must not make a busy node read a whole month.
  if (!found.rows.length && !Number(found.totalRows) && !Object.values(filters).some(Boolean)) {
    found = await loadPeriod({ last: "30d" }, signal);
  }
  const fitted = await fittedPeriod(found, filters.name || filters.prefix, signal);
  return fitted ? loadPeriod(fitted, signal) : found;
}

async function loadPeriod(range, signal) {
  const { by, owner, label, unnamed, find, prefix, name } = wanted();
  const drawing = { ...queryOf(range), columns: Math.max(50, Math.round(chart.width() / PIXELS_PER_COLUMN)) };
  const query = {
    ...drawing,
    ...(name ? { name } : { prefix, nameContains: find }),
    ...(label || unnamed ? ownerFilter(label) : { ownerContains: owner }),
    groupBy: by ? "BY_OWNER" : "BY_LOCK",
    limit: ROWS,
    offset: (pageNumber() - 1) * ROWS,
  };
  const found = await scan("timeline", query, signal);
  const owners = found.rows.map((row) => ({ ...row, isOwner: Boolean(by) }));
  const context = by && (name || prefix) && owners.length ? await holdsAbove({ name, prefix }, drawing, signal) : [];
  const rows = [...context, ...owners, ...found.routine.map((row) => ({ ...row, isTotal: true, isContext: true }))];
  return { ...found, range, rows, byOwner: Boolean(by), hold: await selectedHold(rows, drawing, signal) };
}

const ownerFilter = (label) => (label ? { owner: label } : { withoutOwner: true });

/** Returns the name with which to ask for a lock and the tree locks above it. A tree lock can lie above the prefixes of
 *  the user's access token, and must then be looked up through one of those.
 */
function readable(name) {
  if (node.prefixes.some((prefix) => name.startsWith(prefix))) return name;
  return node.prefixes.find((prefix) => prefix.startsWith(name)) ?? name;
}

/** Returns rows with the holds of the lock `name`, or of the tree locks that cover `prefix`. They go above the rows of
 *  the owners, among whom the holders would come last.
 */
async function holdsAbove({ name, prefix }, drawing, signal) {
  const { rows } = await scan("timeline", { ...drawing, name: name || readable(prefix) }, signal);
  const holds = (spans) => spans.filter((span) => !isWait(span));
  const coversPrefix = (row) => prefix.startsWith(row.label) && row.spans.some((span) => span.tree);
  return rows
    .filter((row) => Number(row.holds) && (name || coversPrefix(row)))
    .map((row) => ({ ...row, waits: 0, spans: holds(row.spans), merged: holds(row.merged), isContext: true }));
}

/** Returns the hold that the address names, if any. It is looked up if its bar is merged or is not in these rows. */
async function selectedHold(rows, drawing, signal) {
  const named = selectedSpan();
  if (!named?.name || isWait(named) || details.isOpen()) return null;
  const findIn = (some) => some.flatMap((row) => row.spans).find((span) => keyOf(span) === keyOf(named));
  const query = { ...drawing, ...ownerFilter(named.owner), name: readable(named.name), columns: COLUMNS_MAX };
  // If the lookup is refused, the rows are still valid.
  return findIn(rows) ?? findIn((await unlessRefused([400, 403], scan("timeline", query, signal)))?.rows ?? []);
}

function show({ range, coverage, rows, routine, totalRows, mergedSpans, byOwner, hold }) {
  if (settling) return; // The view has moved on, and is about to be loaded.
  if (!period.chosen()) period.suggest(range);
  view = { from: Number(coverage.fromUnixMs), until: Number(coverage.untilUnixMs) };
  chart.draw(rows, view, coverage);
  byId("chart").ariaBusy = null;
  byId("none").hidden = rows.length > 0;
  byId("none").textContent = coverage.gaps.length
    ? "It is not known whether anything in this period matches."
    : "No holds or waits match in this period.";
  byId("report").href = pageUrl("report", { prefix: wanted().prefix, ...period.fields() });
  showCoverage(coverage);
  showView();
  const what = byOwner ? plural(totalRows, "owner", "owners") : plural(totalRows, "lock", "locks");
  const merged = Number(mergedSpans) ? ` ${count(mergedSpans)} holds and waits are merged; zoom in to see them.` : "";
  const cut = routine.length === ROUTINE_ROWS_MAX && ` Totals are shown for the ${ROUTINE_ROWS_MAX} busiest prefixes.`;
  put(byId("count"), totalRows > 0 && `${what}, longest total wait first.${merged}`, cut);
  showExactFilters();
  showPages(Math.ceil(totalRows / ROWS));
  restoreSelection(hold);
}

/** Shows the filters for one lock and one owner, each in place of the text fields that it overrides. */
function showExactFilters() {
  const { name, label, unnamed } = wanted();
  const isOneOwner = Boolean(label || unnamed);
  put(
    byId("only"),
    Boolean(name) && chip(said(name), "Show all locks", ["name"]),
    isOneOwner && chip(label ? said(label) : "unnamed owners", "Show all owners", ["label", "unnamed"]),
  );
  for (const id of ["prefix", "find"]) byId(id).parentElement.hidden = Boolean(name);
  byId("owner").parentElement.hidden = isOneOwner;
}

/** Returns the description of a filter, with a button that clears its fields. */
function chip(value, action, fields) {
  function clear() {
    for (const field of fields) form.elements[field].value = "";
    form.requestSubmit();
  }
  return h("span", { class: "chip", key: action }, "Only ", value, " ", button(action, clear, "quiet"));
}

function showView() {
  byId("summary").textContent = fromUntil(view.from, view.until);
}

function showPages(pages) {
  const page = pageNumber();
  byId("pages").hidden = page === 1 && pages <= 1;
  byId("page").textContent = `Page ${count(page)} of ${count(Math.max(1, pages))}`;
  byId("first").disabled = byId("previous").disabled = page === 1;
  byId("next").disabled = page >= pages || page * ROWS > OFFSET_MAX;
}

/** Returns the address that a row's label leads to: a lock's row opens its owners, and an owner's row its locks. */
function rowLink({ label, isOwner, isTotal, spans }) {
  if (isTotal) return pageUrl("timeline", { prefix: label, ...period.fields() });
  const locks = spans.some((span) => span.tree) ? { prefix: label } : { name: label };
  return pageUrl("timeline", { ...(isOwner ? onlyOwner(label) : { ...locks, by: "owner" }), ...period.fields() });
}

/** Shows another period at once with the bars that are loaded, and loads its own bars once the user pauses. */
function moveTo({ from, until }) {
  const length = Math.round(Math.min(LONGEST_MS, Math.max(SHORTEST_MS, until - from)));
  const end = Math.round(Math.min((from + until + length) / 2, Number(node.unixMs)));
  view = { from: end - length, until: end };
  chart.move(view);
  showView();
  byId("chart").ariaBusy = "true";
  clearTimeout(settling);
  settling = setTimeout(() => {
    settling = 0;
    period.set(view);
    search();
  }, SETTLE_MS);
}

// -- the selected bar

function select(bar) {
  if (!bar.span) return moveTo(around(bar)); // A merged bar has no details. Zooming in takes it apart.
  setAddress(selection(bar.span));
  chart.select(bar);
  details.show(bar.span);
  chart.reveal(bar);
}

function deselect() {
  setAddress({ span: "", lock: "", who: "", at: "" });
  chart.select(null);
}

/** Returns the fields that identify the span in the address, or null if none is selected. */
function selectedSpan() {
  const [kind, name, owner, beganMs] = ["span", "lock", "who", "at"].map(fromAddress);
  return kind ? { kind: kind === "wait" ? "SPAN_WAIT" : "SPAN_HOLD", name, owner, beganMs } : null;
}

/** Selects the bar that the address names, and opens its details even if the bar is merged or on another page. The
 *  panel looks up a wait by itself, whereas a hold is passed in as `hold`.
 */
function restoreSelection(hold) {
  const named = selectedSpan();
  if (!named) return;
  const bar = chart.find(named);
  chart.select(bar);
  if (details.isOpen()) return;
  const span = bar?.span ?? (isWait(named) ? named : hold);
  if (span) details.show(span);
  if (bar) chart.reveal(bar);
}

timelineInput(chart, { view: () => view, moveTo, select, close: details.close });
const reload = live(load, show, EVERY_MS, { ticks: false });
byId("first").onclick = () => turnTo(1);
byId("previous").onclick = () => turnTo(pageNumber() - 1);
byId("next").onclick = () => turnTo(pageNumber() + 1);
