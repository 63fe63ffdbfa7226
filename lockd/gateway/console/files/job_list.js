// The list of scheduled jobs. The overview's search shows its first rows, and the Jobs page all of them.

import { ask } from "./api.js";
import { cell, h, said, tableRow } from "./dom.js";
import { node } from "./frame.js";
import { lockLink } from "./links.js";
import { byWhom, failureNote, hasFailed, recordOf, runner, stateBadge, stateOf } from "./runs.js";
import { briefMoment, count, duration, zonedMoment } from "./times.js";

const JOBS_PER_CALL = 1000;

/** Returns the prefixes to list. A user who is restricted to prefixes has to list each of them. */
function visibleParts(prefix) {
  if (!node.prefixes.length || node.prefixes.some((each) => prefix.startsWith(each))) return [prefix];
  return node.prefixes.filter((each) => each.startsWith(prefix));
}

const worstFirst = (jobs) =>
  [...jobs].sort((one, other) => other.overdue - one.overdue || other.failed - one.failed || other.paused - one.paused);

/** Loads about `most` of the jobs whose names begin with a prefix, and puts the overdue, failed and paused ones first. */
export async function loadJobs(prefix, most, signal) {
  const jobs = new Map();
  const limit = Math.min(most, JOBS_PER_CALL);
  for (const part of visibleParts(prefix)) {
    let after = "";
    do {
      if (jobs.size >= most) {
        // The API sorts by name, so it may not have reached the jobs that the overview names.
        const named = node.diagnosis.jobs?.examples ?? [];
        const missed = named.filter(({ name }) => name.startsWith(prefix) && !jobs.has(name));
        return { jobs: worstFirst([...missed, ...jobs.values()]), isCut: true };
      }
      const page = await ask("GET", "periodic-jobs", { query: { prefix: part, after, limit }, signal });
      for (const job of page.jobs) jobs.set(job.name, job);
      after = page.next;
    } while (after);
  }
  return { jobs: worstFirst(jobs.values()), isCut: false };
}

/** Marks the jobs whose failed run has no record any more, and so may run again. */
export async function markForgotten(jobs, signal) {
  const failed = jobs.filter((job) => hasFailed(job.lastAttempt));
  await Promise.all(failed.map(async (job) => (job.isForgotten = !(await recordOf(job.lastAttempt, signal)))));
}

const note = (...text) => h("small", {}, text);

function status(job) {
  const { overdueUnixMs, pause, lastAttempt } = job;
  const notes = {
    paused: () => [note(`until ${zonedMoment(pause.untilUnixMs)}`), note(byWhom(pause))],
    overdue: () => [note(`since ${briefMoment(overdueUnixMs)}`), failureNote(lastAttempt)],
    failed: () => (stateOf(lastAttempt) === "running" ? note("running again") : failureNote(lastAttempt)),
  };
  return [stateBadge(job), notes[stateOf(job)]?.() ?? failureNote(lastAttempt)];
}

const VERBS = { running: "is running", stopping: "is stopping", cancelled: "was cancelled", unknown: "began" };

function attempt(run) {
  if (stateOf(run) === "not yet run") return "none yet";
  const when = !run.succeeded && `, ${briefMoment(run.beganUnixMs)}`;
  return [runner(run), note(`attempt ${count(run.attempts)} ${VERBS[stateOf(run)] ?? stateOf(run)}`, when)];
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
    cell("Status", status(job), job.isForgotten && note("may run again")),
    cell("Next due", job.paused ? "after the pause" : withNote(nextDue(job))),
    cell("Last success", withNote(lastSuccess(job))),
    cell("Last attempt", attempt(job.lastAttempt)),
  ]);
