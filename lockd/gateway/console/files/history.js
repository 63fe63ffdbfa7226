// The history of a lock: who held it, for how long, and how each hold ended.

import { Problem, ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { duration, wallMoment } from "./times.js";

const ROWS = 20;
const ENDS = {
  EVENT_RELEASED: "released",
  EVENT_EXPIRED: "expired",
  EVENT_BROKEN: "broken",
  EVENT_LEFT: "left the queue",
};

/** Returns a lock's finished holds and waits, newest first, or null if the user may not see them. */
export async function loadHistory(name) {
  try {
    const found = await ask("GET", "history", { query: { name, limit: ROWS } });
    return found.entries.filter((entry) => entry.end !== "EVENT_UNSPECIFIED");
  } catch (problem) {
    if (problem instanceof Problem && [403, 404].includes(problem.status)) return null;
    throw problem;
  }
}

export function showHistory(entries) {
  byId("history-part").hidden = !entries?.length;
  put(byId("history"), (entries ?? []).map(line));
}

function line(entry) {
  const began = Number(entry.beganUnixMs);
  const held = Number(entry.endedMs) - Number(entry.beganMs);
  const waited = Number(entry.waitedMs);
  const by = entry.by && [" by ", said(entry.by)];
  const why = entry.why && [": ", said(entry.why)];
  return h(
    "tr",
    { key: `${entry.token} ${entry.revision}` },
    h("th", { scope: "row" }, said(entry.owner || "someone")),
    h("td", { "data-label": "Start" }, began ? wallMoment(began) : ""),
    h("td", { "data-label": "Held for" }, entry.token === "0" ? "never granted" : duration(held)),
    h("td", { "data-label": "Waited" }, waited ? duration(waited) : ""),
    h("td", { "data-label": "Outcome" }, ENDS[entry.end] ?? "ended", by, why),
  );
}
