// The list of current locks with its search form. The overview shows its first rows, and the Locks page all of them.

import { ask, loadHistory } from "./api.js";
import { badge } from "./badges.js";
import { byId, cell, h, joined, listItems, put, said, showTable, tableRow } from "./dom.js";
import { isBound, node } from "./frame.js";
import { lockLink, onlyOwner, pageUrl } from "./links.js";
import { isFreeze, modeOf } from "./modes.js";
import { briefMoment, clock, count, duration, plural } from "./times.js";

const ORDERS = { name: "ORDER_NAME", owner: "ORDER_OWNER", age: "ORDER_AGE", waiters: "ORDER_WAITERS" };
const WHOLE_LABEL = /^[^@]+@.+:\d+$/; // A label of the form user@host:pid names one owner, unlike a user or a host.

/** Searches the current locks. `wanted` has the fields of the search form, which are also those of the address. */
export function findLocks({ prefix, owner, mode, session, awaited, group, sort = "" }, limit, after = "") {
  const query = { prefix, owner, mode, sessionId: session, onlyAwaited: Boolean(awaited), group: Boolean(group) };
  const order = { order: ORDERS[sort.replace("-", "")], reverse: sort.startsWith("-") };
  return ask("GET", "search", { query: { ...query, ...order, limit, after } });
}

/** Loads one page of the list. If the search is for a name that is not in it, this also loads that name's history. */
export async function loadLocks(wanted, limit, after) {
  const found = await findLocks(wanted, limit, after);
  const isMissing = wanted.prefix && !after && !found.rows.some((row) => row.name === wanted.prefix);
  const history = isMissing ? await loadHistory(wanted.prefix, "", 1) : null;
  return { ...found, wanted, latest: history?.entries[0] };
}

/** Shows a page of the list. If the page has a `period`, its link to the timeline keeps that. */
export function showLocks({ rows, wanted, latest }, period) {
  const isSearched = ["prefix", "owner", "mode", "session", "awaited"].some((name) => wanted[name]);
  const lines = rows.map((row) => (row.locks > 1 ? groupRow(row, wanted) : lockRow(row)));
  showTable(lines, isSearched ? "No held locks match this search." : "No locks are held.");
  put(byId("past"), pastLinks(wanted, latest, rows, period));
}

/** Returns links to the past of what was searched for, since the list has only the locks that are in use now. */
function pastLinks({ prefix, owner }, latest, rows, period) {
  const lines = [];
  if (latest) {
    const when = Number(latest.beganUnixMs) ? ` on ${briefMoment(latest.beganUnixMs)}` : "";
    const link = h("a", { href: pageUrl("lock", { name: prefix }) }, "See its history");
    lines.push([lockLink(prefix), " was last requested by ", said(latest.owner || "someone"), `${when}. `, link]);
  } else if (prefix && !rows.length) {
    lines.push(["Open the page of the lock ", lockLink(prefix)]);
  }
  if (owner || prefix) {
    const text = owner ? ["Past holds and waits of ", said(owner)] : ["Past holds and waits under ", said(prefix)];
    const owners = WHOLE_LABEL.test(owner) ? onlyOwner(owner) : { owner };
    lines.push(h("a", { href: pageUrl("timeline", { by: owner && "owner", ...owners, prefix, ...period }) }, text));
  }
  return listItems(lines);
}

const queue = (row) => row.waitersCount > 0 && badge("waiting", `${count(row.waitersCount)} waiting`);

const heldFor = (holder) => cell("Held for", holder && duration(clock() - Number(holder.acquiredMs)));

function mode({ holder, size, slotsHeld }) {
  if (!holder) return null;
  if (isFreeze(holder)) return badge("frozen");
  const total = size || holder.slots;
  return slotsHeld && total ? `${count(slotsHeld)} of ${plural(total, "slot", "slots")}` : modeOf(holder);
}

/** Says when the hold in a row expires, unless it is renewed. */
function expiry({ holder, holdersCount }) {
  if (!holder) return null;
  const left = duration(holder.leaseRemainingMs);
  const when = Number(holder.ttlMs) ? h("span", { title: "unless it is renewed" }, left) : "never";
  return [when, holdersCount > 1 && h("small", {}, "first holder")];
}

function lockRow(row) {
  const { name, holder, holdersCount } = row;
  const others = holdersCount > 1 && ` and ${count(holdersCount - 1)} more`;
  const asked = holder?.asked && [" ", badge("asked")];
  const stopping = holder?.stopping && [" ", badge("told to stop")];
  const reason = holder?.reason && h("small", { class: "excerpt" }, said(holder.reason));
  return tableRow({ key: name }, lockLink(name), [
    cell("Held by", holder ? [said(holder.owner || "someone"), others, stopping || asked, reason] : "no one"),
    heldFor(holder),
    cell("Expires in", expiry(row)),
    cell("Mode", mode(row)),
    cell("Queue", queue(row)),
  ]);
}

function groupRow(row, wanted) {
  const link = h("a", { href: pageUrl("locks", { ...wanted, prefix: row.name }), class: "name" }, said(row.name), "…");
  const heading = [link, " ", badge(plural(row.locks, "lock", "locks"))];
  return tableRow({ key: `group ${row.name}`, class: "group" }, heading, [
    cell("Held by", plural(row.holdersCount, "holder", "holders")),
    heldFor(row.holder),
    cell("Expires in"),
    cell("Mode"),
    cell("Queue", queue(row)),
  ]);
}

/** Returns the cluster's totals, or the prefixes of a user who may not see those. */
export function summary() {
  if (isBound()) {
    const own = joined(node.prefixes.map((prefix) => said(prefix)));
    return h("span", {}, "Your access token is restricted to names that begin with ", own);
  }
  const waiting = Number(node.waiters);
  return [
    h("span", {}, plural(node.heldLocks, "lock held", "locks held")),
    h("span", { class: waiting ? "waits" : "" }, plural(waiting, "request waiting", "requests waiting")),
  ];
}
