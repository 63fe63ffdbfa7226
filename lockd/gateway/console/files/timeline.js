// The timeline page. Its address holds the period, the filters, the page of rows and the selected bar.

import { scan } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { fromAddress, searchForm, setAddress } from "./forms.js";
import { button, live, node } from "./frame.js";
import { pageUrl } from "./links.js";
import { LONGEST_MS, periodPicker, showCoverage } from "./period.js";
import { around, isWait, selection } from "./spans.js";
import { timelineChart } from "./timeline_chart.js";
import { detailsPanel } from "./timeline_details.js";
import { timelineInput } from "./timeline_input.js";
import { count, fromUntil, plural } from "./times.js";

const ROWS = 50;
const OFFSET_MAX = 10_000;
const EVERY_MS = 120_000;
const SETTLE_MS = 300; // The node is asked only after typing, zooming or panning has paused for this long.
const SHORTEST_MS = 1000;
const PIXELS_PER_COLUMN = 4;

const form = byId("search");
const period = periodPicker("24h", search);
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

async function load(signal) {
  const { by, owner, find, prefix, name } = wanted();
  const query = {
    ...period.query(),
    ...(name ? { name } : { prefix, nameContains: find }),
    groupBy: by ? "BY_OWNER" : "BY_LOCK",
    ownerContains: owner,
    limit: ROWS,
    offset: (pageNumber() - 1) * ROWS,
    columns: Math.max(50, Math.round(chart.width() / PIXELS_PER_COLUMN)),
  };
  const found = await scan("timeline", query, signal);
  const rows = found.rows.map((row) => ({ ...row, isOwner: Boolean(by) }));
  const context = by && name && rows.length ? await holdsOfLock(query, signal) : [];
  return { ...found, rows: [...context, ...rows], byOwner: Boolean(by) };
}

/** Returns rows with all the holds of one lock. They go above its owners, among whom the holders would come last. */
async function holdsOfLock(query, signal) {
  const { rows } = await scan("timeline", { ...query, groupBy: "BY_LOCK", ownerContains: "", offset: 0 }, signal);
  const holds = (spans) => spans.filter((span) => !isWait(span));
  return rows
    .filter((row) => Number(row.holds))
    .map((row) => ({ ...row, waits: 0, spans: holds(row.spans), merged: holds(row.merged), isContext: true }));
}

function show({ coverage, rows, totalRows, mergedSpans, byOwner }) {
  if (settling) return; // The view has moved on, and is about to be loaded.
  view = { from: Number(coverage.fromUnixMs), until: Number(coverage.untilUnixMs) };
  chart.draw(rows, view, coverage);
  byId("chart").ariaBusy = null;
  byId("none").hidden = rows.length > 0;
  byId("report").href = pageUrl("report", { prefix: wanted().prefix, ...period.fields() });
  showCoverage(coverage);
  showView();
  const what = byOwner ? plural(totalRows, "owner", "owners") : plural(totalRows, "lock", "locks");
  const merged = Number(mergedSpans) ? ` ${count(mergedSpans)} holds and waits are merged; zoom in to see them.` : "";
  byId("count").textContent = `${what}, longest total wait first.${merged}`;
  put(
    byId("only"),
    wanted().name &&
      h("span", { class: "chip" }, "Only ", said(wanted().name), " ", button("Show all locks", showAll, "quiet")),
  );
  for (const id of ["prefix", "find"]) byId(id).parentElement.hidden = Boolean(wanted().name);
  showPages(Math.ceil(totalRows / ROWS));
  restoreSelection();
}

function showAll() {
  form.elements.name.value = "";
  form.requestSubmit();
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
function rowLink({ label, isOwner }) {
  return pageUrl("timeline", { ...(isOwner ? { owner: label } : { name: label, by: "owner" }), ...period.fields() });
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

/** Selects the bar that the address names. A wait can be looked up even if its bar is merged or on another page. */
function restoreSelection() {
  const [kind, name, owner, beganMs] = ["span", "lock", "who", "at"].map(fromAddress);
  if (!kind) return;
  const named = { kind: kind === "wait" ? "SPAN_WAIT" : "SPAN_HOLD", name, owner, beganMs };
  const bar = chart.find(named);
  chart.select(bar);
  if (details.isOpen()) return;
  if (bar || kind === "wait") details.show(bar?.span ?? named);
  if (bar) chart.reveal(bar);
}

timelineInput(chart, { view: () => view, moveTo, select, close: details.close });
const reload = live(load, show, EVERY_MS, { ticks: false });
byId("first").onclick = () => turnTo(1);
byId("previous").onclick = () => turnTo(pageNumber() - 1);
byId("next").onclick = () => turnTo(pageNumber() + 1);
