// Releases or breaks a hold. A holder that is still working is told to stop first, and the user learns whether it did.

import { Problem, ask, requestId } from "./api.js";
import { said } from "./dom.js";
import { tell } from "./frame.js";
import { nameOf } from "./modes.js";
import { duration, wallMoment } from "./times.js";

/** The values of `stopMs`, which says how long a holder gets to stop. */
export const STOP_MS = { usual: 10_000, wholeLease: -1, atOnce: 0 };

const POLL_MIN_MS = 100;
const POLL_MAX_MS = 1000;
const TRANSIENT = [0, 429, 502, 503, 504];

/** Returns a dialog's function that sends an Unlock with the given fields. If the user submits the same fields again
 *  after an error, it reuses the request ID. It returns at the first answer, and any wait goes on in the background.
 */
export function unlocker(holder, verb, done) {
  const requests = new Map();
  return async (fields) => {
    const key = JSON.stringify(fields);
    if (!requests.has(key)) requests.set(key, requestId());
    const body = { token: holder.token, name: holder.tree ? "" : holder.name, request: requests.get(key), ...fields };
    const answer = await ask("POST", "unlock", { body });
    if (answer.outcome === "STOPPING") follow(holder, verb, body).then(done);
    else report(holder, verb, answer);
    done();
  };
}

/** Tells the working holders in a session to stop, and waits for their holds to end. Returns how many did not confirm. */
export async function stopSession(sessionId, owner) {
  const bodies = new Map();
  let after = "";
  do {
    const { rows, next } = await ask("GET", "search", { query: { sessionId, after, limit: 1000 } });
    for (const { holder } of rows.filter((row) => row.holder?.inUse && row.holder.sessionId === sessionId)) {
      bodies.set(holder.token, { token: holder.token, stopMs: STOP_MS.usual, owner, request: requestId() });
    }
    after = next;
  } while (after);
  let unconfirmed = 0;
  while (bodies.size) {
    for (const [token, body] of bodies) {
      const answer = await ask("POST", "unlock", { body });
      if (answer.outcome !== "STOPPING") bodies.delete(token);
      if (answer.released && !answer.confirmed) unconfirmed += 1;
    }
    if (bodies.size) await new Promise((resolve) => setTimeout(resolve, 2 * POLL_MIN_MS));
  }
  return unconfirmed;
}

const who = (holder) => said(holder.owner || "The holder");

/** Repeats a request until its holder has stopped or its time is over, and reports that. */
async function follow(holder, verb, body) {
  const until = body.stopMs > 0 ? `up to ${duration(body.stopMs)}` : "until its lease has ended";
  const text = [who(holder), " has been told to stop using ", nameOf(holder), `. Waiting ${until}…`];
  tell(text, "waiting");
  for (let pauseMs = POLL_MIN_MS; ; pauseMs = Math.min(2 * pauseMs, POLL_MAX_MS)) {
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    try {
      const answer = await ask("POST", "unlock", { body });
      if (answer.outcome !== "STOPPING") return report(holder, verb, answer);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      if (TRANSIENT.includes(error.status)) continue;
      return tell([who(holder), ` was told to stop, but it is unknown whether it has. ${error.message}`], "failed");
    }
  }
}

function report(holder, verb, answer) {
  const ended = [nameOf(holder), ` was ${verb}. `];
  if (!answer.released) {
    const remains = answer.holders.some((each) => each.token === holder.token);
    const why = remains ? "belongs to another identity" : "was already released";
    tell([nameOf(holder), ` ${why}. Nothing was changed.`], "failed");
  } else if (answer.confirmed) {
    tell([ended, who(holder), " confirmed that it has stopped."]);
  } else if (answer.toldToStop || holder.inUse) {
    const mayRunMs = answer.toldToStop ? Number(answer.mayRunMs) : Number(holder.ttlMs) || -1;
    tell([ended, who(holder), " did not confirm that it has stopped", mayRun(mayRunMs)], "failed");
  } else {
    tell(ended);
  }
}

function mayRun(ms) {
  if (ms === 0) return ", but its lease has ended.";
  if (ms < 0) return ". It may go on working indefinitely, because it has no lease.";
  return `. It may go on working until ${wallMoment(Date.now() + ms)}, for ${duration(ms)}.`;
}
