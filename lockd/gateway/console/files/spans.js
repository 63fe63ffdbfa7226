// Describes spans, which are the holds and waits in a report or on the timeline.

import { said } from "./dom.js";
import { pageUrl } from "./links.js";
import { briefMoment, fromUntil } from "./times.js";

export const isWait = (span) => span.kind === "SPAN_WAIT";

/** Returns a string that identifies a span. */
export const keyOf = (span) => JSON.stringify([span.kind, span.name, span.owner, span.beganMs]);

/** Returns when a span began and ended, in Unix ms. One that is still in progress ends now. */
export function extent(span) {
  const from = Number(span.beganUnixMs);
  return { from, until: Number(span.endedUnixMs) || from + Number(span.durationMs) };
}

/** Returns whether a hold expired or was broken, or a wait timed out. */
export const hasFailed = (span) => ["EVENT_EXPIRED", "EVENT_BROKEN"].includes(span.end) || span.why === "timed out";

const ENDS = {
  EVENT_GRANTED: "granted",
  EVENT_RELEASED: "released",
  EVENT_EXPIRED: "expired",
  EVENT_BROKEN: "broken",
  EVENT_LEFT: "left the queue",
};

/** Returns in a few words how a span ended. */
export function ending(span) {
  if (span.why === "timed out") return span.why;
  return ENDS[span.end] ?? (isWait(span) ? "still waiting" : "still held");
}

/** Names who broke a hold or asked for it. Anyone can give any label, so the authenticated identity comes first. */
export function actor({ by, byIdentity }) {
  const label = by && byIdentity && by !== byIdentity && [" (label ", said(by), ")"];
  return [said(byIdentity || by || "someone"), label];
}

/** Returns how a span or a history entry ended, with who ended it and why. */
export function outcome(span) {
  const why = span.why && span.why !== ending(span) && [": ", said(span.why)];
  return [ending(span), (span.by || span.byIdentity) && [" by ", actor(span)], why];
}

/** Returns the fields of the timeline's address that select a span. */
export const selection = (span) => ({
  span: isWait(span) ? "wait" : "hold",
  lock: span.name,
  who: span.owner,
  at: span.beganMs,
});

/** Returns a period that shows a span with some time before and after it. */
export function around({ from, until }) {
  const margin = Math.round(Math.max((until - from) / 4, 1000));
  return { from: from - margin, until: until + margin };
}

/** Returns the address of a timeline that shows a span among the other holders and waiters of its lock. */
export function timelineOf(span) {
  const locks = span.tree ? { prefix: span.name } : { name: span.name };
  return pageUrl("timeline", { ...locks, by: "owner", ...around(extent(span)), ...selection(span) });
}

/** Returns the times of the first and the last of some refused attempts, in Unix ms. */
export const extentOfRefusals = (group) => ({ from: Number(group.firstUnixMs), until: Number(group.lastUnixMs) });

export function timesOfRefusals(group) {
  const { from, until } = extentOfRefusals(group);
  return until - from < 1000 ? briefMoment(from, true) : fromUntil(from, until);
}

/** Returns the address of a timeline that shows some refused attempts, with the hold that was in their way. */
export function timelineOfRefusals(group) {
  const locks = group.tree ? { prefix: group.name } : { name: group.name };
  const hold = group.holder && selection(group.holder);
  return pageUrl("timeline", { ...locks, ...around(extentOfRefusals(group)), ...hold });
}
