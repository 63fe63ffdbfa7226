// The rows of the list of scheduled jobs. The overview's search shows the first ones, and the Jobs page all of them.

import { toneOf } from "./badges.js";
import { cell, h, joined, said, tableRow } from "./dom.js";
import { node } from "./frame.js";
import { lockLink } from "./links.js";
import { byWhom, jobBadges, runner, stateOf, whyJobFailed } from "./runs.js";
import { briefMoment, count, duration, preciseDuration, zonedMoment } from "./times.js";

const note = (...text) => h("small", {}, text);

function status(job) {
  const { overdueUnixMs, pause, lastAttempt } = job;
  const notes = (...texts) => texts.filter(Boolean).map((text) => note(text));
  const [state, failed] = jobBadges(job);
  return [
    state,
    job.paused && notes(`until ${zonedMoment(pause.untilUnixMs)}`, byWhom(pause)),
    job.overdue && notes(`since ${briefMoment(overdueUnixMs)}`),
    failed && [" ", failed],
    notes(whyJobFailed(job), job.failed && stateOf(lastAttempt) === "running" && "running again"),
    job.mayRunAgain && note("may run again"),
  ];
}

const VERBS = { running: "is running", stopping: "is stopping", cancelled: "was cancelled", unknown: "began" };

function attempt(run) {
  if (stateOf(run) === "not yet run") return "none yet";
  if (stateOf(run) === "skipped") return ["none", note(`the run was skipped, ${briefMoment(run.beganUnixMs)}`)];
  const when = !run.succeeded && note(`began ${briefMoment(run.beganUnixMs)}`);
  return [runner(run), note(`attempt ${count(run.attempts)} ${VERBS[stateOf(run)] ?? stateOf(run)}`), when];
}

const RESULTS = ["succeeded", "failed", "skipped", "missed", "running"];

/** Says what became of a job's recent runs, as the node has counted them. */
function results(counts) {
  if (!counts) return "not known";
  const figure = (result) => {
    const text = `${result === "missed" && counts.mayHaveMissedMore ? "≥\u00a0" : ""}${count(counts[result])}\u00a0${result}`;
    return h("span", { class: toneOf(result) === "bad" && "bad" }, text);
  };
  const figures = RESULTS.filter((result) => counts[result] > 0).map(figure);
  if (counts.mayHaveMissedMore && !counts.missed) figures.push("may have missed some");
  const none = counts.note ? "none counted" : "no runs";
  const since = h("summary", {}, `since ${briefMoment(counts.sinceUnixMs)}`);
  return [figures.length ? joined(figures) : none, counts.note && h("details", { class: "small faint" }, since, counts.note)];
}

/** Says how long a job's latest attempt took, and how long it usually takes. Returns null if that is not known. */
export function durations({ latestDurationMs, usualDurationMs }) {
  if (!(latestDurationMs > 0)) return null;
  return [preciseDuration(latestDurationMs), usualDurationMs > 0 && `usually ${preciseDuration(usualDurationMs)}`];
}

// The key of a period is its start. Only that of a short period, such as 2026-03-29T10:00Z/1h, has a time zone.
const UTC_PERIOD_KEY = /^(\d{4}-\d\d-\d\dT\d\d:\d\d(?::\d\d)?Z)\/\d+[dhms]$/;

/** Says when a job is next due, and how far off that is.
 *
 *  With a period, that is when the next one starts. If its time zone is unknown, it has started by `dueUnixMs`.
 */
export function nextDue({ periodMs, lastAttempt, dueUnixMs, pause }) {
  const hasSkipped = Number(pause?.untilUnixMs) > Number(lastAttempt.beganUnixMs);
  const start = periodMs > 0 && !hasSkipped && Date.parse(lastAttempt.key.match(UTC_PERIOD_KEY)?.[1]) + Number(periodMs);
  const due = start || dueUnixMs;
  const left = due - node.unixMs;
  const text = `${periodMs > 0 && !start ? "by " : ""}${zonedMoment(due)}`;
  return [text, left > 0 ? `in ${duration(left)}` : `${duration(-left)} ago`];
}

/** Says when a job last succeeded, and how long ago that was. */
export function lastSuccess(job) {
  const at = job.lastSuccess?.endedUnixMs;
  return at ? [briefMoment(at), `${duration(node.unixMs - at)} ago`] : ["none recorded"];
}

export const scheduleOf = ({ schedule, periodMs }) =>
  schedule ? h("code", {}, said(schedule)) : `every ${duration(periodMs)}`;

const withNote = ([text, more]) => [text, more && note(more)];

export const jobRow = (job) =>
  tableRow({ key: job.name }, [lockLink(job.name), note(scheduleOf(job))], [
    cell("Status", status(job)),
    cell("Last 12 hours", results(job.counts)),
    cell("Duration", durations(job) && withNote(durations(job))),
    cell("Next due", job.paused ? "after the pause" : withNote(nextDue(job))),
    cell("Last success", withNote(lastSuccess(job))),
    cell("Last attempt", attempt(job.lastAttempt)),
  ]);
