// The tree locks that have lately covered a lock. The history keeps them under their own prefixes.

import { Problem, loadHistory, scan } from "./api.js";
import { byId, cell, h, said, showItems, tableRow } from "./dom.js";
import { inWords } from "./forms.js";
import { live } from "./frame.js";
import { lockLink } from "./links.js";
import { modeOf } from "./modes.js";
import { isWait, outcome, timelineOf } from "./spans.js";
import { briefMoment, preciseDuration } from "./times.js";

const PERIOD_MS = 7 * 86_400_000;
const EVERY_MS = 300_000;
const PREFIXES_MAX = 8;
const ENTRIES = 100;
const ROWS = 5;

/** Returns the ended tree locks in a row of the timeline. Only the history has those that the timeline has merged. */
async function holdsIn({ label, spans, merged }) {
  const history = merged.length > 0 && (await loadHistory(label, "", ENTRIES));
  const holds = history ? history.entries.filter(({ token }) => token !== "0") : spans.filter((span) => !isWait(span));
  return holds.filter((hold) => hold.tree && hold.end !== "EVENT_UNSPECIFIED");
}

const isRelease = (hold) => hold.end === "EVENT_RELEASED";
const newestFirst = (one, other) => other.endedUnixMs - one.endedUnixMs;

/** Keeps the page's table of tree locks up to date, and returns a function that reloads it. */
export function showTreesAbove(name) {
  /** Loads the latest holds. Those that were released do not displace those that were broken or have expired. */
  async function load(signal) {
    try {
      const { rows } = await scan("timeline", { name, durationMs: PERIOD_MS, limit: PREFIXES_MAX }, signal);
      const holds = (await Promise.all(rows.filter((row) => row.label !== name).map(holdsIn))).flat();
      holds.sort((one, other) => isRelease(one) - isRelease(other) || newestFirst(one, other));
      return { holds: holds.slice(0, ROWS).sort(newestFirst) };
    } catch (problem) {
      if (!(problem instanceof Problem) || [0, 401].includes(problem.status)) throw problem;
      return { holds: [], error: ![400, 403, 404].includes(problem.status) && inWords(problem) };
    }
  }

  function show({ holds, error }) {
    byId("trees-part").hidden = !holds.length && !error;
    byId("trees-error").textContent = error ? `The tree locks are not available. ${error}` : "";
    showItems("trees", holds.map(line), "trees-table");
  }

  return live(load, show, EVERY_MS, { ticks: false });
}

function line(hold) {
  const heading = [said(hold.owner || hold.identity || "someone"), hold.reason && h("small", {}, said(hold.reason))];
  return tableRow({ key: `${hold.token} ${hold.name}` }, heading, [
    cell("Prefix", lockLink(hold.name)),
    cell("Start", h("a", { href: timelineOf(hold) }, briefMoment(hold.beganUnixMs, true))),
    cell("Held for", preciseDuration(Math.max(0, hold.endedUnixMs - hold.beganUnixMs))),
    cell("Mode", modeOf({ mode: hold.mode, tree: true })),
    cell("Outcome", outcome(hold)),
  ]);
}
