// The page of one lock: its holders, what they are waiting for, its queue, its history and suggested actions.

import { take } from "./acquiring.js";
import { askFor, breakHold, release, setSize } from "./actions.js";
import { get } from "./api.js";
import { badge } from "./badges.js";
import { HOLDERS_MAX, chainOf } from "./chain.js";
import { ELECTION_MS } from "./coverage.js";
import { buttonRow, byId, facts, h, hint, listItems, put, said, showItems } from "./dom.js";
import { button, isMine, live, may } from "./frame.js";
import { recorded, showHistory } from "./history.js";
import { lockLink, pageUrl } from "./links.js";
import { isFreeze, modeOf, nameOf, slotRanges } from "./modes.js";
import { chosen } from "./period.js";
import { cancelButton } from "./run_actions.js";
import { runsOnCard, showRuns } from "./run_records.js";
import { semaphoreOf, slotMap } from "./slots.js";
import { actor } from "./spans.js";
import { clock, count, duration, plural, wallMoment } from "./times.js";
import { showTreesAbove } from "./trees_above.js";
import { canStop } from "./unlocking.js";

const name = new URLSearchParams(location.search).get("name") ?? "";
const POLL_MS = 1000;
const MORE_EVERY_MS = 5000;
const TREES_MAX = 3;

let limit = 100;
let chain = new Map();
let heldBy = null;
let coveredBy = [];
let moreAt = -Infinity;

/** Loads the lock. The chain of waits is loaded less often. It and the history are reloaded if the holders change. */
async function load() {
  const lock = await get(name, limit);
  const holders = lock.holders.map((each) => each.token).join();
  if (heldBy !== null && holders !== heldBy) {
    reloadHistory();
    reloadRuns();
  }
  const trees = lock.holders.filter((each) => each.tree).map((each) => each.token);
  if (coveredBy.some((token) => !trees.includes(token))) reloadTrees();
  coveredBy = trees;
  if (holders !== heldBy || performance.now() - moreAt > MORE_EVERY_MS) {
    chain = await chainOf(name, lock);
    [heldBy, moreAt] = [holders, performance.now()];
  }
  return lock;
}

function show(lock) {
  const semaphore = semaphoreOf(lock);
  put(byId("answer"), answer(lock, semaphore));
  put(byId("todo"), todo(lock));
  byId("slots-part").hidden = !semaphore;
  put(byId("slots"), semaphore && [slotMap(lock, semaphore), sizeLine(lock)]);
  const holder = rootOf(lock);
  const root = holder && isOnlyObstacle(lock, holder) && holder.token;
  const cards = lock.holders.map((each) => holderCard(each, each.token === root));
  showItems("holders", cards);
  put(byId("holders-more"), more(lock.holdersCount, lock.holders.length, "holders"));
  showItems("queue", lock.waiters.map(waiterRow));
  put(byId("queue-more"), more(lock.waitersCount, lock.waiters.length, "waiters"));
}

/** Offers the holders or waiters that were left out. */
function more(total, shown, what) {
  if (total <= shown) return null;
  return button(`Show all ${count(total)} ${what}`, () => {
    limit = Infinity;
    reload();
  });
}

function sizeLine(lock) {
  const text = lock.size
    ? `An admin has set the size to ${count(lock.size)}. `
    : "No admin has set a size, so each caller states the number of slots. ";
  return hint(text, may("ADMIN") && button("Set the size…", () => setSize(name, lock.size, reload), "quiet"));
}

const waitsOf = (holder) => chain.get(holder.token) ?? [];
const who = (each) => h("strong", {}, said(each.owner || "an unnamed owner"));
const because = (each) => (each.reason ? [" (", said(each.reason), ")"] : "");
const heldFor = (holder) => duration(clock() - Number(holder.acquiredMs));

// -- the summary

function answer(lock, semaphore) {
  if (!lock.holders.length)
    return [h("p", {}, nobodyHolds(lock)), lock.waiters.filter((each) => each.tree).map(treeWait)];
  const waiting = `${lock.waitersCount ? plural(lock.waitersCount, "request is", "requests are") : "No requests are"} waiting.`;
  const trees = lock.holders.filter((each) => each.tree);
  const direct = lock.holders.filter((each) => !each.tree);
  const sentences = trees.slice(0, TREES_MAX).map(treeHeld);
  if (trees.length > TREES_MAX) sentences.push(["More tree locks cover this name, and are listed below."]);
  if (semaphore?.held) sentences.push(slotsHeld(semaphore));
  else if (direct.length) sentences.push(held(direct[0], lock.holdersCount - trees.length));
  sentences.at(-1).push(` ${waiting}`);
  const cut = chain.size === HOLDERS_MAX && `Only ${HOLDERS_MAX} holders were checked for waits of their own.`;
  return [
    sentences.map((each) => h("p", {}, each)),
    reasons(lock.holders, new Set([name])),
    cut && hint(cut),
  ];
}

function held(first, holders) {
  const others = holders > 1 ? ` and ${count(holders - 1)} more hold this lock, the first` : " has held this lock";
  return [who(first), `${others} for ${heldFor(first)}.`];
}

function slotsHeld({ held, total, reserved }) {
  const more = reserved ? `, and ${plural(reserved, "is", "are")} reserved for waiters.` : ".";
  return [
    h("strong", {}, `${count(held)} of ${plural(total, "slot", "slots")} ${held === 1 ? "is" : "are"} held`),
    more,
  ];
}

const beneath = (prefix) => [
  "every name that begins with ",
  h("a", { href: pageUrl("locks", { prefix }) }, said(prefix)),
];

function treeHeld(holder) {
  const since = [` for ${heldFor(holder)}`, because(holder), "."];
  if (isFreeze(holder)) return [badge("frozen"), " ", who(holder), " has frozen ", beneath(holder.tree), since];
  const kind = holder.mode === "SHARED" ? "a shared" : "an exclusive";
  return [who(holder), ` has held ${kind} tree lock on `, beneath(holder.tree), since];
}

const treeWait = (waiter) =>
  h("p", {}, who(waiter), " is waiting for a tree lock on ", beneath(waiter.tree), because(waiter), ".");

function nobodyHolds(lock) {
  const delayMs = Number(lock.delayedUntilMs) - clock();
  if (delayMs > 0) {
    const text = ` It cannot be acquired for ${duration(delayMs)}, because its last holder may still be running.`;
    return [h("strong", {}, "A lock delay is in effect."), text];
  }
  return h(
    "strong",
    {},
    lock.waiters.length ? "No one holds this lock, but its waiters also need others." : "This lock is free.",
  );
}

/** Returns nested lists of the locks that these holders are waiting for, and of who holds those. */
function reasons(holders, above) {
  const items = holders.flatMap((holder) =>
    waitsOf(holder).map(({ name: other, lock }) => {
      const [first] = lock.holders;
      const by = first ? [", which ", who(first), ` has held for ${heldFor(first)}`, because(first)] : "";
      const deeper = above.has(other) ? "" : reasons(lock.holders, new Set([...above, other]));
      return h("li", {}, who(holder), " is waiting for ", lockLink(other), by, ".", deeper);
    }),
  );
  return items.length ? h("ul", { class: "chain" }, items) : "";
}

// -- what to do

/** Returns the holders at the ends of the chain, which wait for nothing. */
function roots(lock, seen = new Set()) {
  return lock.holders.flatMap((holder) => {
    if (seen.has(holder.token)) return [];
    seen.add(holder.token);
    const waits = waitsOf(holder);
    return waits.length ? waits.flatMap((each) => roots(each.lock, seen)) : [holder];
  });
}

/** Returns the holder that ultimately blocks this lock. */
const rootOf = (lock) => roots(lock)[0] ?? lock.holders[0];

function todo(lock) {
  if (!lock.holders.length) return may("LOCK") ? buttonRow(button("Acquire…", () => take(name, reload), "main")) : "";
  const holder = rootOf(lock);
  const heading = h("h2", {}, lock.waitersCount ? "What to do" : "If you need it");
  if (!isOnlyObstacle(lock, holder)) {
    return [heading, hint("Ask one of the holders below to release it, or wait for them.")];
  }
  const steps = isFreeze(holder) ? thawSteps(holder) : releaseSteps(holder);
  return [heading, h("ol", {}, listItems(steps)), buttons(holder)];
}

/** Returns whether the summary should single out this holder. It does not for one of a lock's several holders. */
const isOnlyObstacle = (lock, holder) =>
  lock.holdersCount === 1 || isFreeze(holder) || !lock.holders.some((each) => each.token === holder.token);

const askStep = (holder, what) =>
  holder.asked
    ? [who(holder), " was asked to ", what, " ", askedText(holder.asked), "."]
    : ["Ask ", who(holder), because(holder), " to ", what, "."];

const thawSteps = (holder) => [
  askStep(holder, ["thaw ", nameOf(holder)]),
  [
    "A freeze never expires. If it is no longer needed, end it with ",
    h("code", {}, "lockd thaw"),
    isMine(holder) ? ", or release it here." : ", or have an admin break it.",
  ],
];

function releaseSteps(holder) {
  const it = () =>
    holder.tree ? ["the tree lock on ", nameOf(holder)] : holder.name === name ? "it" : lockLink(holder.name);
  if (holder.stopping) {
    return [
      ["Wait: ", who(holder), " was told to stop ", askedText(holder.stopping), "."],
      ["Or make sure that it has stopped, and break ", it(), " at once."],
    ];
  }
  if (holder.key) {
    return [
      ["Wait for ", who(holder), " to finish run ", said(holder.key), "."],
      ["Or cancel that run, if it hangs. If you only break ", it(), ", the next caller starts the run again."],
    ];
  }
  return [
    askStep(holder, ["release ", it()]),
    Number(holder.ttlMs)
      ? ["Or wait: ", it(), ` expires in ${duration(holder.leaseRemainingMs)} unless its holder renews it.`]
      : "This lock never expires, so waiting will not help if its holder has crashed.",
    holder.inUse
      ? ["Or break ", it(), ", which tells the holder to stop."]
      : ["Or make sure that the holder has stopped, and break ", it(), "."],
  ];
}

/** Returns the Cancel, Ask, Release and Break buttons of a holder. They name the lock if it is not this page's lock. */
function buttons(holder) {
  // A holder that is working has to be told to stop first, which always counts as a break.
  const isOwn = may("LOCK") && isMine(holder);
  const mayBreak = may("ADMIN") || (isOwn && canStop(holder));
  const what = () => (holder.name === name && !holder.tree ? "" : [" ", nameOf(holder)]);
  // A run that may overlap also holds NAME@KEY, but its record is under NAME. The job's card has a button of its own.
  const isOverlap = holder.names > 1 && holder.name.endsWith(`@${holder.key}`);
  const run = { ...holder, name: isOverlap ? holder.name.slice(0, -holder.key.length - 1) : holder.name, held: true };
  const hasCancel = holder.key && !runsOnCard.some((each) => each.token === holder.token);
  return buttonRow(
    hasCancel && cancelButton(run, () => [reload, reloadRuns].forEach((each) => each())),
    may("LOCK") && !holder.asked && button("Ask to release…", () => askFor(holder, reload)),
    isOwn && !canStop(holder) && button(["Release", what(), " as owner…"], () => release(holder, reload)),
    mayBreak && button(["Break", what(), " by force…"], () => breakHold(holder, reload), "danger"),
  );
}

// -- holders and waiters

const askedText = (asked) => [
  `${duration(clock() - Number(asked.sinceMs))} ago by `,
  actor(asked),
  because(asked),
];

function holderCard(holder, isRoot) {
  const { beganUnixMs, outageMs } = recorded.get(holder.token) ?? {};
  const metadata = Object.entries(holder.metadata).map(([key, value]) => [said(key), ": ", said(value), h("br")]);
  return h(
    "li",
    { key: holder.token, class: "card" },
    h(
      "h3",
      {},
      said(holder.owner || "an unnamed owner"),
      holder.asked && [" ", badge("asked to release")],
      holder.stopping && [" ", badge("told to stop")],
    ),
    ending(holder),
    h(
      "dl",
      {},
      facts([
        ["Reason", holder.reason && said(holder.reason)],
        ["Since", beganUnixMs > 0 && wallMoment(beganUnixMs)],
        ["Held for", [heldFor(holder), outageMs >= ELECTION_MS && `, and ${duration(outageMs)} without a leader`]],
        ["Mode", modeOf(holder)],
        ["Run", holder.key && [said(holder.key), `, attempt ${count(holder.runAttempt)}`]],
        ["Prefix", holder.tree && lockLink(holder.tree)],
        ["Slot numbers", slotRanges(holder.heldSlots)],
        ["Asked", holder.asked && askedText(holder.asked)],
        ["Told to stop", holder.stopping && askedText(holder.stopping)],
        ["Fencing token", holder.token],
        ["Identity", holder.identity && said(holder.identity)],
        [
          "Session",
          holder.sessionId !== "0" &&
            h("a", { href: pageUrl("locks", { session: holder.sessionId }) }, holder.sessionId),
        ],
        ["Locks", holder.names > 1 && `${holder.names}, acquired together`],
        ["Acquired", holder.count > 1 && `${holder.count} times`],
        ["Metadata", metadata.length > 0 && metadata],
      ]),
    ),
    isRoot ? "" : buttons(holder),
  );
}

function ending(holder) {
  const [left, ttl] = [Number(holder.leaseRemainingMs), Number(holder.ttlMs)];
  if (holder.stopping) return h("p", { class: "ending" }, "Ends when its holder has stopped, or its time is over");
  if (!ttl) return h("p", { class: "ending" }, "Never expires");
  const value = Math.max(0, Math.min(left, ttl));
  const text = left > 0 ? `Expires in ${duration(left)} unless renewed` : "Expires now unless renewed";
  return h("p", { class: "ending" }, h("meter", { min: 0, max: ttl, value, "aria-hidden": "true" }), text);
}

function waiterRow(waiter) {
  const wants = waiter.take
    ? ` for ${plural(waiter.take, "slot", "slots")}`
    : waiter.tree && [" for a tree lock on ", lockLink(waiter.tree)];
  const shared = waiter.mode === "SHARED" && !waiter.take ? ", in shared mode" : "";
  const passes = Number(waiter.passes) ? ". It goes ahead of earlier waiters to avoid a deadlock" : "";
  const since = ` has been waiting ${duration(clock() - Number(waiter.sinceMs))}`;
  const key = `${waiter.arrival} ${waiter.sinceMs} ${waiter.owner} ${waiter.agent}`;
  return h("li", { key }, who(waiter), since, wants, shared, because(waiter), passes);
}

document.title = `${name} · lockd`;
put(byId("name"), said(name));
byId("timeline").href = pageUrl("timeline", { name, ...chosen() });
const reload = live(load, show, POLL_MS);
const reloadHistory = showHistory(name);
const reloadRuns = showRuns(name);
const reloadTrees = showTreesAbove(name);
