// Says what the history of a period lacks, what its figures leave out, and when the cluster had no leader.

import { byId, h, put } from "./dom.js";
import { briefMoment, count, fromUntil, plural, preciseDuration } from "./times.js";

const OUTAGES_SHOWN = 5;

/** A shorter time without a leader is an ordinary election, and no cause for alarm. */
export const ELECTION_MS = 1000;

const GAPS = {
  GAP_EXPIRED: "the history has expired",
  GAP_MISSING: "this node has no history, or only a sample",
  GAP_DROPPED: "the least harmful incidents were dropped to save space",
  GAP_NO_CONTACT: "this node has not caught up with a leader",
  GAP_REFUSALS: "attempts that were turned away were not recorded",
  GAP_ROUTINE: "some short, uncontended holds remain only as totals",
  GAP_TOO_MANY: "there are too many short, uncontended holds to draw each one; zoom in to see them",
};

const isRoutine = (gap) => ["GAP_ROUTINE", "GAP_TOO_MANY"].includes(gap.reason);

/** Returns the start and the end of a gap or an outage. */
export const rangeOf = (each) => [Number(each.fromUnixMs), Number(each.untilUnixMs)];

export const lengthOf = (each) => each.untilUnixMs - each.fromUnixMs;

export const isElection = (outage) => lengthOf(outage) < ELECTION_MS;

/** Returns the gaps in which waits, failures or refusals may be missing. */
export const unknownIn = (coverage) => coverage.gaps.filter((gap) => !isRoutine(gap));

/** Returns whether all waits, timeouts, expiries and breaks are known, even if some refusals are not. */
export const hasAllWaits = (coverage) => unknownIn(coverage).every((gap) => gap.reason === "GAP_REFUSALS");

/** Returns sentences that say which parts of a period's history are missing, or "" if none is. */
export function gapsIn({ gaps }) {
  const sentence = (reason) => {
    const times = gaps.filter((gap) => gap.reason === reason).flatMap(rangeOf);
    return `From ${fromUntil(times[0], times.at(-1))}, ${GAPS[reason] ?? "some history is missing"}.`;
  };
  return [...new Set(gaps.map((gap) => gap.reason))].map(sentence).join(" ");
}

function outageLine(outage) {
  const [from, until] = rangeOf(outage);
  const [what, when] = outage.ongoing
    ? ["This node has no leader", `. Its last news is from ${briefMoment(from, true)}.`]
    : [
        `The cluster ${outage.certain ? "had" : "may have had"} no leader for ${preciseDuration(until - from)}`,
        `, from ${fromUntil(from, until)}.`,
      ];
  return h("li", {}, h("strong", {}, what), when);
}

/** Shows or hides the page's notes about missing history, standby hosts and outages. */
export function showCoverage(coverage) {
  const [gaps, isUnknown] = [gapsIn(coverage), unknownIn(coverage).length > 0];
  byId("coverage").hidden = !gaps;
  byId("coverage").className = isUnknown ? "note" : "hint small";
  put(byId("coverage"), isUnknown && h("strong", {}, "The history of this period is incomplete. "), gaps);
  showStandbys(coverage);
  showOutages(coverage);
}

function showStandbys({ standbyWaits }) {
  const waits = `${plural(standbyWaits, "wait", "waits")} of standby hosts`;
  byId("standbys").hidden = !Number(standbyWaits);
  byId("standbys").textContent =
    `The history on this page leaves out ${waits}. They only stand by while another host runs the same scheduled job.`;
}

function showOutages(coverage) {
  const outages = coverage.outages.filter((outage) => !isElection(outage));
  // The node lists the longest. If an election is among them, those that it has left out are elections too.
  const hasElections = coverage.outages.some((outage) => isElection(outage) && !outage.ongoing);
  const unlisted = coverage.totalOutages - coverage.outages.length;
  const total = outages.length + (hasElections ? 0 : unlisted);
  const elections = plural(coverage.totalOutages - total, "leader election", "leader elections");
  put(byId("elections"), hasElections && `The history records ${elections} of under a second.`);

  const rank = (outage) => (outage.ongoing ? Infinity : lengthOf(outage));
  const longest = outages.toSorted((one, other) => rank(other) - rank(one)).slice(0, OUTAGES_SHOWN);
  put(
    byId("outages"),
    outages.filter((outage) => longest.includes(outage)).map(outageLine),
    total > longest.length && h("li", {}, `These are the longest of ${count(total)} outages.`),
  );
}
