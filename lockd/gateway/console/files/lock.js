// The page of one lock: its holders, what they are waiting for, its queue, its history and suggested actions.

import { breakHold, release, take } from "./actions.js";
import { get, lockPage } from "./api.js";
import { chainOf } from "./chain.js";
import { byId, h, put, said } from "./dom.js";
import { live, may } from "./frame.js";
import { loadHistory, showHistory } from "./history.js";
import { clock, count, duration, moment, plural } from "./times.js";

const name = new URLSearchParams(location.search).get("name") ?? "";
const POLL_MS = 1000;
const MORE_EVERY_MS = 5000;

let chain = new Map();
let past = [];
let heldBy = null;
let moreAt = -Infinity;

/** Loads the lock. The chain of waits and the history are loaded less often, and whenever the holders change. */
async function load() {
  const lock = await get(name);
  const holders = lock.holders.map((each) => each.token).join();
  if (holders !== heldBy || performance.now() - moreAt > MORE_EVERY_MS) {
    [chain, past] = await Promise.all([chainOf(name, lock), loadHistory(name)]);
    [heldBy, moreAt] = [holders, performance.now()];
  }
  return lock;
}

function show(lock) {
  put(byId("answer"), answer(lock));
  put(byId("todo"), todo(lock));
  const root = lock.holders.length && rootOf(lock).holder.token;
  const cards = lock.holders.map((each) => holderCard(each, { readAtMs: lock.clockMs, isRoot: each.token === root }));
  put(byId("holders"), cards);
  byId("holders-part").hidden = !lock.holders.length;
  put(byId("queue"), lock.waiters.map(waiterRow));
  byId("queue-part").hidden = !lock.waiters.length;
  showHistory(past);
  const more = lock.waitersCount - lock.waiters.length;
  byId("queue-more").textContent = more > 0 ? `and ${count(more)} more` : "";
}

const waitsOf = (holder) => chain.get(holder.token) ?? [];
const who = (each) => h("strong", {}, said(each.owner || "an unnamed owner"));
const linked = (other) => h("a", { href: lockPage(other) }, said(other));
const because = (each) => (each.reason ? [" (", said(each.reason), ")"] : "");
const heldFor = (holder) => duration(clock() - Number(holder.acquiredMs));
const leftOf = (holder, readAtMs) => Number(readAtMs) + Number(holder.leaseRemainingMs) - clock();

// -- the summary

function answer(lock) {
  if (!lock.holders.length) return h("p", {}, nobodyHolds(lock));
  const [first] = lock.holders;
  const others =
    lock.holdersCount > 1
      ? ` and ${count(lock.holdersCount - 1)} more hold this lock, the first`
      : " has held this lock";
  const waiting = lock.waitersCount ? plural(lock.waitersCount, "request is", "requests are") : "No requests are";
  return [
    h("p", {}, who(first), `${others} for ${heldFor(first)}. ${waiting} waiting.`),
    reasons(lock.holders, new Set([name])),
  ];
}

function nobodyHolds(lock) {
  const delayMs = Number(lock.delayedUntilMs) - clock();
  if (delayMs > 0) {
    const text = ` It cannot be acquired for ${duration(delayMs)}, because its last holder may still be running.`;
    return [h("strong", {}, "A lock delay is in effect."), text];
  }
  return h("strong", {}, lock.waiters.length ? "The next waiter is about to get this lock." : "This lock is free.");
}

/** Returns nested lists of the locks that these holders are waiting for, and of who holds those. */
function reasons(holders, above) {
  const items = holders.flatMap((holder) =>
    waitsOf(holder).map(({ name: other, lock }) => {
      const [first] = lock.holders;
      const by = first ? [", which ", who(first), ` has held for ${heldFor(first)}`, because(first)] : "";
      const deeper = above.has(other) ? "" : reasons(lock.holders, new Set([...above, other]));
      return h("li", {}, who(holder), " is waiting for ", linked(other), by, ".", deeper);
    }),
  );
  return items.length ? h("ul", { class: "chain" }, items) : "";
}

// -- what to do

/** Returns the holders at the ends of the chain, which wait for nothing, each with the clock of its response. */
function roots(lock, seen = new Set()) {
  return lock.holders.flatMap((holder) => {
    if (seen.has(holder.token)) return [];
    seen.add(holder.token);
    const waits = waitsOf(holder);
    return waits.length ? waits.flatMap((each) => roots(each.lock, seen)) : [{ holder, readAtMs: lock.clockMs }];
  });
}

/** Returns the holder that ultimately blocks this lock, with the clock of its response. */
const rootOf = (lock) => roots(lock)[0] ?? { holder: lock.holders[0], readAtMs: lock.clockMs };

function todo(lock) {
  if (!lock.holders.length) {
    return may("LOCK")
      ? h(
          "p",
          { class: "buttons" },
          button("Acquire…", () => take(name, reload), "main"),
        )
      : "";
  }
  const { holder, readAtMs } = rootOf(lock);
  const it = () => (holder.name === name ? "it" : linked(holder.name));
  const left = duration(leftOf(holder, readAtMs));
  return [
    h("h2", {}, lock.waitersCount ? "What to do" : "If you need it"),
    h(
      "ol",
      {},
      h("li", {}, "Ask ", who(holder), " to release ", it(), because(holder), "."),
      Number(holder.ttlMs)
        ? h("li", {}, "Or wait: ", it(), ` expires in ${left} unless its holder renews it.`)
        : h("li", {}, "This lock never expires, so waiting will not help if its holder has crashed."),
      h("li", {}, "Or make sure that the holder has stopped, and break ", it(), "."),
    ),
    buttons(holder),
  ];
}

/** Returns the Release and Break buttons of a holder. They name the lock if it is not this page's lock. */
function buttons(holder) {
  const what = () => (holder.name === name ? "" : [" ", said(holder.name)]);
  return h(
    "p",
    { class: "buttons" },
    may("LOCK") && button(["Release", what(), "…"], () => release(holder, reload)),
    may("ADMIN") && button(["Break", what(), "…"], () => breakHold(holder, reload), "danger"),
  );
}

const button = (text, onclick, kind = "") => h("button", { type: "button", class: kind, onclick }, text);

// -- holders and waiters

const row = (label, value) => (value ? [h("dt", {}, label), h("dd", {}, value)] : "");

function holderCard(holder, { readAtMs, isRoot }) {
  const metadata = Object.entries(holder.metadata).map(([key, value]) => [said(key), ": ", said(value), h("br")]);
  return h(
    "li",
    { key: holder.token, class: "card" },
    h("h3", {}, said(holder.owner || "an unnamed owner")),
    Number(holder.ttlMs) ? ending(leftOf(holder, readAtMs), Number(holder.ttlMs)) : h("p", {}, "Never expires"),
    h(
      "dl",
      {},
      row("Reason", holder.reason && said(holder.reason)),
      row("Since", `${moment(holder.acquiredMs)}, for ${heldFor(holder)}`),
      row("Mode", holder.mode === "SHARED" ? "shared" : "exclusive"),
      row("Fencing token", holder.token),
      row("Identity", holder.identity && said(holder.identity)),
      row("Session", holder.sessionId !== "0" && holder.sessionId),
      row("Locks", holder.names > 1 && `${holder.names}, acquired together`),
      row("Acquired", holder.count > 1 && `${holder.count} times`),
      row("Metadata", metadata.length > 0 && metadata),
    ),
    isRoot ? "" : buttons(holder),
  );
}

function ending(left, ttl) {
  const value = Math.max(0, Math.min(left, ttl));
  const text = left > 0 ? `Expires in ${duration(left)} unless renewed` : "Expires now unless renewed";
  return h("p", { class: "ending" }, h("meter", { min: 0, max: ttl, value, "aria-hidden": "true" }), text);
}

function waiterRow(waiter) {
  const shared = waiter.mode === "SHARED" ? ", in shared mode" : "";
  const since = ` has been waiting for ${duration(clock() - Number(waiter.sinceMs))}${shared}`;
  return h("li", { key: `${waiter.sinceMs} ${waiter.owner} ${waiter.agent}` }, who(waiter), since, because(waiter));
}

document.title = `${name} · lockd`;
put(byId("name"), said(name));
const reload = live(load, show, POLL_MS);
