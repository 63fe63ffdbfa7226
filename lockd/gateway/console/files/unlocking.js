// Releases or breaks a hold. A holder that is still working is told to stop first, and the user learns whether it did.

import { Problem, ask, requestId } from "./api.js";
import { choice, said } from "./dom.js";
import { field, tell } from "./frame.js";
import { isFreeze, nameOf } from "./modes.js";
import { wallMoment } from "./times.js";

/** The values of `stopMs`, which says how long a holder gets to stop. */
export const STOP_MS = { wholeLease: -1, atOnce: 0 };

const STOPS = [
  ["wait until it stops or its lease ends", STOP_MS.wholeLease],
  ["break the lock at once", STOP_MS.atOnce],
];

export const stopField = () =>
  field(
    "If the holder is still working",
    choice("stopMs", STOPS),
    "If it loses the lock before it has stopped, its work may overlap the next holder's.",
  );

const STOP_WAIT_MIN_MS = 10_000; // The cluster gives a holder this long to stop, even if its lease ends sooner.
const POLL_MIN_MS = 100;
const POLL_MAX_MS = 1000;
const TRANSIENT = [0, 429, 502, 503, 504];

/** Sends an Unlock with the given fields. It returns at the first answer, and any wait goes on in the background. */
export async function unlock(holder, fields, verb, done) {
  const body = { token: holder.token, name: holder.tree ? "" : holder.name, ...fields };
  const send = () => ask("POST", "unlock", { body });
  const answer = await send();
  if (answer.outcome === "STOPPING") followStop(holder, send, (last) => report(holder, verb, last)).then(done);
  else await report(holder, verb, answer);
  done();
}

/** Returns whether a hold has a holder that could confirm a stop. No process stays behind a freeze. */
export const canStop = (holder) => holder.inUse && !isFreeze(holder);

/** Ends the holds of a session with `fields`, which say by whom and why. Returns how many holders did not confirm a stop.
 *  It calls `waiting` with a sentence about each wait, and gives up once the signal `closed` aborts.
 */
export async function stopSession(sessionId, fields, waiting, closed) {
  const told = new Set();
  let unconfirmed = 0;
  while (!closed.aborted) {
    // The session may acquire further locks during a wait.
    const left = (await holdersOf(sessionId)).filter(({ token }) => !told.has(token));
    const working = left.filter((holder) => holder.inUse);
    // The other holds may protect that work too, so they end last. Only force records who has ended them.
    const holders = working.length || !fields.force ? working : left;
    if (!holders.length) break;
    const stops = [];
    for (const holder of holders) {
      told.add(holder.token);
      const body = { token: holder.token, stopMs: STOP_MS.wholeLease, ...fields, request: requestId() };
      const send = () => ask("POST", "unlock", { body });
      stops.push({ holder, send, answer: await send() });
    }
    for (const stop of stops) {
      if (stop.answer.outcome === "STOPPING" && !closed.aborted) {
        waiting(await waitText(stop.holder));
        stop.answer = await outcomeOf(stop.send, closed);
      }
      if (stop.holder.inUse && stop.answer.released && !stop.answer.confirmed) unconfirmed += 1;
    }
  }
  return unconfirmed;
}

async function holdersOf(sessionId) {
  const holders = new Map();
  let after = "";
  do {
    const { rows, next } = await ask("GET", "search", { query: { sessionId, after, limit: 1000 } });
    for (const { holder } of rows.filter((row) => row.holder?.sessionId === sessionId)) {
      holders.set(holder.token, holder);
    }
    after = next;
  } while (after);
  return [...holders.values()];
}

const who = (holder) => said(holder.owner || "The holder");

/** Returns a hold as it is now, or nothing if it has ended or cannot be read. */
const current = async ({ token }) => (await ask("GET", "locks", { query: { token } }).catch(() => null))?.holders[0];

/** Says what ends the wait for a holder that has just been told to stop. */
async function waitText(holder) {
  const told = [who(holder), " has been told to stop using ", nameOf(holder), ". Waiting for it to confirm that"];
  const now = await current(holder); // It may have renewed since the page was drawn.
  if ((now ?? holder).ttlMs === "0") return [told, ". It has no lease, so there is no time limit."];
  if (!now) return [told, ", or else for its lease to end."];
  const end = Date.now() + Math.max(now.leaseRemainingMs, STOP_WAIT_MIN_MS);
  return [told, `, or else for its lease to end: until ${wallMoment(end)}.`];
}

/** Repeats a request until its holder has stopped, its time is over or `closed` aborts, and returns the last answer. */
async function outcomeOf(send, closed) {
  for (let pauseMs = 0; ; pauseMs = Math.min(2 * pauseMs || POLL_MIN_MS, POLL_MAX_MS)) {
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    if (closed?.aborted) return { outcome: "STOPPING" };
    try {
      const answer = await send();
      if (answer.outcome !== "STOPPING") return answer;
    } catch (error) {
      if (!(error instanceof Problem && TRANSIENT.includes(error.status))) throw error;
    }
  }
}

/** Waits for the end of a hold whose holder was told to stop, by repeating `send`, and passes the answer to `ended`. */
export async function followStop(holder, send, ended) {
  tell(await waitText(holder), "waiting");
  try {
    await ended(await outcomeOf(send));
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    tell([who(holder), ` was told to stop, but it is unknown whether it has. ${error.message}`], "failed");
  }
}

async function report(holder, verb, answer) {
  const ended = [nameOf(holder), ` was ${verb}. `];
  if (!answer.released) {
    // The answer names only the lock's first holders.
    const remains = answer.holders.some((each) => each.token === holder.token) || (await current(holder));
    const why = remains ? "belongs to another identity" : "was already released";
    tell([nameOf(holder), ` ${why}. Nothing was changed.`], "failed");
  } else if (answer.count) {
    tell([nameOf(holder), " was released once, but is still held, because it was acquired several times."], "failed");
  } else {
    const [stop, kind] = stopOutcome(holder, answer, canStop(holder));
    tell([ended, stop], kind);
  }
}

/** Returns a sentence that says whether the holder of an ended hold has stopped, and the kind of notice for it. */
export function stopOutcome(holder, answer, wasWorking) {
  if (answer.confirmed) return [[who(holder), " confirmed that it has stopped."], "done"];
  if (!answer.toldToStop && !wasWorking) return ["", "done"];
  const lease = answer.toldToStop && !Number(answer.mayRunMs) ? ", although its lease has ended" : "";
  return [[who(holder), ` did not confirm that it has stopped. It may still be working${lease}.`], "failed"];
}
