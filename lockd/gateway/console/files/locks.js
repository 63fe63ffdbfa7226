// The console's front page, which lists the held locks and those that have waiters.

import { take } from "./actions.js";
import { awaited, list, lockPage } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { isBound, live, may, node } from "./frame.js";
import { clock, count, duration, moment, plural } from "./times.js";

const ROWS = 50;
const WAITS = 5;
const CALLS_MAX = 25;

const search = byId("search");
const pages = [""]; // The start cursor of each page up to the current one.

/** Returns the values of the search form. */
const wanted = () => Object.fromEntries(new FormData(search));

let navigations = 0;

async function load() {
  const mine = navigations;
  const found = await pageWithWaits(within(wanted().prefix));
  if (mine === navigations) document.body.classList.remove("looking");
  return found;
}

async function pageWithWaits(prefix) {
  if (prefix === null) return { rows: [], next: "", waits: { locks: [], next: "0" } };
  const [page, waits] = await Promise.all([rowsOfPage(prefix), awaited({ prefix, limit: WAITS })]);
  return { ...page, waits };
}

/** Narrows a search prefix to one that the user's access token allows, or returns null if there is none. */
function within(prefix) {
  if (!isBound() || node.prefixes.some((own) => prefix.startsWith(own))) return prefix;
  return node.prefixes.find((own) => own.startsWith(prefix)) ?? null;
}

/** Loads one page of rows. With a selective filter, this may take several List calls. */
async function rowsOfPage(prefix) {
  const { owner, mode } = wanted();
  const [holders, waiters] = [[], []];
  let after = pages.at(-1);
  for (let calls = 0; calls < CALLS_MAX; calls++) {
    const limit = ROWS - holders.length;
    const found = await list({ prefix, owner, mode, after, limit, withWaiters: true });
    holders.push(...found.holders);
    waiters.push(...found.waiters);
    after = found.next;
    if (!after || holders.length + waiters.length >= ROWS) break;
  }
  return { rows: byName({ holders, waiters }), next: after };
}

function byName({ holders, waiters }) {
  const rows = new Map();
  const row = (name) => rows.get(name) ?? rows.set(name, { name, holders: [], waiters: [] }).get(name);
  for (const holder of holders) row(holder.name).holders.push(holder);
  for (const waiter of waiters) row(waiter.name).waiters.push(waiter);
  return [...rows.values()];
}

function show({ rows, next, waits }) {
  const isSearched = Object.values(wanted()).some((value) => value && value !== "ANY_MODE");
  put(byId("summary"), isBound() ? bounds() : summary());
  put(byId("awaited"), waits.locks.map(waitLine));
  byId("awaited-part").hidden = !waits.locks.length;
  byId("awaited-more").textContent = waits.next === "0" ? "" : "Only the longest waits are shown.";
  put(byId("rows"), rows.map(line));
  byId("table").hidden = !rows.length;
  byId("none").hidden = rows.length > 0;
  byId("none").textContent = isSearched ? "No held locks match this search." : "No locks are held.";
  byId("first").disabled = byId("previous").disabled = pages.length === 1;
  byId("next").disabled = !next;
  byId("next").onclick = () => navigate(() => pages.push(next));
  byId("pages").hidden = pages.length === 1 && !next;
  byId("page").textContent = `Page ${count(pages.length)}`;
  byId("take").hidden = !may("LOCK");
}

function bounds() {
  const own = node.prefixes.map((prefix, index) => [index ? ", " : "", said(prefix)]);
  return h("span", {}, "Your access token is restricted to names that begin with ", own);
}

function summary() {
  const waiting = Number(node.waiters);
  return [
    h("span", {}, plural(node.heldLocks, "lock held", "locks held")),
    h("span", { class: waiting ? "waits" : "" }, plural(waiting, "request waiting", "requests waiting")),
  ];
}

function waitLine({ name, waitersCount, sinceMs, holder, holdersCount }) {
  const others = holdersCount > 1 ? ` and ${count(holdersCount - 1)} more hold` : " holds";
  const by = holder ? [h("strong", {}, said(holder.owner || "Someone")), `${others} `] : "No one holds ";
  const since = duration(clock() - Number(sinceMs));
  const waits =
    waitersCount === 1
      ? `1 request has been waiting for ${since}.`
      : `${count(waitersCount)} requests are waiting, the oldest for ${since}.`;
  return h("li", { key: name }, by, h("a", { href: lockPage(name) }, said(name)), `. ${waits}`);
}

function line({ name, holders, waiters }) {
  const [first] = holders;
  const others = holders.length > 1 ? ` and ${count(holders.length - 1)} more` : "";
  const waits = waiters.length ? h("span", { class: "badge waits" }, `${count(waiters.length)} waiting`) : "";
  return h(
    "tr",
    { key: name },
    h("th", { scope: "row" }, h("a", { href: lockPage(name) }, said(name, { title: name }))),
    h("td", { "data-label": "Owner" }, first ? [said(first.owner || "someone"), others] : "no one"),
    h("td", { "data-label": "Held for", title: first && moment(first.acquiredMs) }, first ? age(first) : ""),
    h("td", { "data-label": "Mode" }, first?.mode === "SHARED" ? "shared" : first ? "exclusive" : ""),
    h("td", { "data-label": "Queue" }, waits),
  );
}

const age = (holder) => duration(clock() - Number(holder.acquiredMs));

for (const [name, value] of new URLSearchParams(location.search)) {
  if (search.elements[name]) search.elements[name].value = value;
}

const reload = live(load, show);

function navigate(change) {
  change();
  navigations++;
  document.body.classList.add("looking");
  reload();
}

function searched() {
  const fields = new URLSearchParams(Object.entries(wanted()).filter(([, value]) => value && value !== "ANY_MODE"));
  history.replaceState(null, "", fields.size ? `?${fields}` : location.pathname);
  navigate(() => pages.splice(1));
}

let typed = 0;
search.oninput = () => {
  clearTimeout(typed);
  typed = setTimeout(searched, 200);
};
search.onsubmit = (event) => {
  event.preventDefault();
  searched();
};
byId("previous").onclick = () => navigate(() => pages.pop());
byId("first").onclick = () => navigate(() => pages.splice(1));
byId("take").onclick = () => take(wanted().prefix ?? "", reload);
