// The history of a lock: who held it, for how long, and how each hold ended.

import { loadHistory } from "./api.js";
import { byId, cell, h, said, showItems, tableRow } from "./dom.js";
import { pager } from "./forms.js";
import { live } from "./frame.js";
import { modeOf, slotRanges } from "./modes.js";
import { whyFailed } from "./runs.js";
import { actor, outcome, timelineOf } from "./spans.js";
import { briefMoment, duration, plural, preciseDuration } from "./times.js";

const ROWS = 20;
const EVERY_MS = 5000;

/** The entries of current holds that have been loaded, by fencing token. Only the history knows their dates. */
export const recorded = new Map();

/** Keeps the page's history table up to date, and returns a function that reloads it. */
export function showHistory(name) {
  const pages = pager(() => reload());

  function show(found) {
    const entries = found?.entries ?? [];
    const byToken = new Map(entries.map((entry) => [entry.token, entry]));
    for (const entry of entries) {
      if (entry.end === "EVENT_UNSPECIFIED") recorded.set(entry.token, entry);
    }
    // Current holds are shown above the history, unless they replaced an earlier hold.
    const shown = entries.filter((entry) => entry.end !== "EVENT_UNSPECIFIED" || entry.replaces !== "0");
    byId("history-part").hidden = !found;
    byId("history-none").hidden = shown.length > 0 || Boolean(found?.next) || Boolean(found && gaps(found));
    const lines = shown.map((entry) => line(entry, byToken));
    showItems("history", lines, "history-table");
    byId("history-gaps").textContent = found ? gaps(found) : "";
    pages.show(found?.next ?? "");
  }

  const reload = live(() => loadHistory(name, pages.cursor(), ROWS), show, EVERY_MS, { ticks: false });
  return reload;
}

function gaps({ completeSinceMs, completeSinceUnixMs }) {
  if (!Number(completeSinceMs)) return "";
  const before = Number(completeSinceUnixMs) ? `History before ${briefMoment(completeSinceUnixMs)}` : "Older history";
  return `${before} is incomplete, so holds and waits may be missing.`;
}

/** Describes one side of a conversion or a takeover. `other` is the hold on the other side, if it is on this page. */
function replacement(entry, token, other, direction) {
  const why = (direction === "to" ? entry : other)?.why; // Only the earlier hold records which of the two it was.
  const which = other ? ` (token ${token})` : `token ${token}`;
  if (why === "converted") return [`converted ${direction} `, other && modeOf(other), which];
  if (why !== "taken over") return `${direction === "to" ? "replaced by" : "replaced"} token ${token}`;
  return [direction === "to" ? "handed over to " : "taken over from ", other && said(other.owner || "someone"), which];
}

const INTERVENTIONS = {
  EVENT_CANCELLED: ({ key }) => ["cancelled run ", said(key)],
  EVENT_UNCANCELLED: ({ key }) => ["undid the cancellation of run ", said(key)],
  EVENT_PAUSED: ({ pauseMs }) => `paused the job for ${duration(pauseMs)}`,
  EVENT_RESUMED: () => "resumed the job",
};

function interventionLine(entry) {
  return tableRow({ key: `0 ${entry.revision}` }, actor(entry), [
    cell("Start", entry.endedUnixMs > 0 && briefMoment(entry.endedUnixMs, true)),
    ["Held for", "Waited", "Mode", "Token"].map((label) => cell(label)),
    cell("Outcome", INTERVENTIONS[entry.end](entry), entry.why && [": ", said(entry.why)]),
  ]);
}

/** Says how a hold or a wait ended. For an attempt at a run, that is its result. */
function result(span) {
  if (!span.key || span.token === "0" || span.end === "EVENT_UNSPECIFIED") return outcome(span);
  const cause = span.failure !== "FAILURE_BROKEN" && whyFailed(span);
  const isReleased = span.end === "EVENT_RELEASED";
  if (span.succeeded) return isReleased ? "succeeded" : ["succeeded, then ", outcome(span)];
  if (isReleased) return cause ? `failed: ${cause}` : "released without success";
  return [outcome(span), cause && ` (${cause})`];
}

function line(entry, byToken) {
  if (entry.end in INTERVENTIONS) return interventionLine(entry);
  const { token, owner, identity, replaces, replacedBy, asked } = entry;
  const [began, waited, outage] = [entry.beganUnixMs, entry.waitedMs, entry.outageMs].map(Number);
  const lasted = entry.end === "EVENT_UNSPECIFIED" ? null : Number(entry.endedMs) - Number(entry.beganMs) + outage;
  const span = { ...entry, kind: token === "0" ? "SPAN_WAIT" : "SPAN_HOLD", durationMs: lasted };
  const bar = Number(entry.takenOverMs) ? { ...span, beganMs: entry.takenOverMs } : span; // The timeline has every hold.
  const note = (...text) => h("small", {}, text);
  const heading = [
    said(owner || identity || "someone"),
    owner && identity && owner !== identity && note("identity ", said(identity)),
    entry.reason && note(said(entry.reason)),
  ];
  return tableRow({ key: `${token} ${entry.revision}` }, heading, [
    cell("Start", began > 0 && h("a", { href: timelineOf(bar) }, briefMoment(began, true))),
    cell("Held for", token === "0" ? "never granted" : lasted !== null && preciseDuration(lasted)),
    cell("Waited", token === "0" ? preciseDuration(lasted) : waited > 0 && preciseDuration(waited)),
    cell(
      "Mode",
      modeOf(entry),
      entry.heldSlots.length > 0 && ` (${slotRanges(entry.heldSlots)})`,
      replaces !== "0" && note(replacement(entry, replaces, byToken.get(replaces), "from")),
    ),
    cell("Token", token !== "0" && token),
    cell(
      "Outcome",
      replacedBy === "0" ? result(span) : replacement(entry, replacedBy, byToken.get(replacedBy), "to"),
      entry.key && note("run ", said(entry.key), entry.runAttempt > 1 && `, attempt ${entry.runAttempt}`),
      entry.refused > 0 && note(`turned ${plural(entry.refused, "attempt", "attempts")} away`),
      outage > 0 && note(`no leader for ${preciseDuration(outage)}`),
      asked && note("asked by ", actor(asked), asked.reason && [": ", said(asked.reason)]),
    ),
  ]);
}
