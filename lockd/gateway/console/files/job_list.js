// The list of scheduled jobs. The overview's search shows its first rows, and the Jobs page all of them.

import { ask } from "./api.js";
import { badge } from "./badges.js";
import { cell, h, said, tableRow } from "./dom.js";
import { node } from "./frame.js";
import { lockLink } from "./links.js";
import { failureNote, hasFailed, recordOf, runBadge, runner } from "./runs.js";
import { briefMoment, count, duration } from "./times.js";

const JOBS_PER_CALL = 1000;

/** Returns the prefixes to list. A user who is restricted to prefixes has to list each of them. */
function visibleParts(prefix) {
  if (!node.prefixes.length || node.prefixes.some((each) => prefix.startsWith(each))) return [prefix];
  return node.prefixes.filter((each) => each.startsWith(prefix));
}

const worstFirst = (jobs) => [...jobs].sort((one, other) => other.overdue - one.overdue || other.failed - one.failed);

/** Loads about `most` of the jobs whose names begin with a prefix, and puts the overdue and failed ones first. */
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

function status({ overdue, overdueUnixMs, failed, lastAttempt }) {
  if (overdue) return [badge("overdue"), note(`since ${briefMoment(overdueUnixMs)}`), failureNote(lastAttempt)];
  return [runBadge(lastAttempt), failed && lastAttempt.held ? note("after a failure") : failureNote(lastAttempt)];
}

function attempt(run) {
  const outcome = run.succeeded ? "succeeded" : run.held ? "is running" : "failed";
  const when = !run.succeeded && `, ${briefMoment(run.beganUnixMs)}`;
  return [runner(run), note(`attempt ${count(run.attempts)} ${outcome}`, when)];
}

// The key of a period is its start, as in 2026-03-29/1d. Only that of a short period has a time zone, which is UTC.
const PERIOD_KEY = /^(\d{4}-\d\d-\d\d)(T\d\d:\d\d(?::\d\d)?)?(Z?)\/\d+[dhms]$/;

/** Says when a job is next due. With a period, that is when the next one starts, which only the key tells. */
function nextDue({ periodMs, lastAttempt, dueUnixMs }) {
  const [, date, time = "T00:00", isUtc] = (periodMs > 0 && lastAttempt.key.match(PERIOD_KEY)) || [];
  const start = Date.parse(`${date}${time}Z`) + Number(periodMs);
  if (start && !isUtc) {
    const withoutZone = new Date(start).toISOString().slice(0, -1);
    return [briefMoment(Date.parse(withoutZone)), note("in the job's time zone")];
  }
  const due = start || dueUnixMs;
  const left = due - node.unixMs;
  return [briefMoment(due), note(left > 0 ? `in ${duration(left)}` : `${duration(-left)} ago`)];
}

export function jobRow(job) {
  const { name, periodMs, schedule, lastSuccess } = job;
  const at = lastSuccess?.endedUnixMs;
  const often = schedule ? h("code", {}, said(schedule)) : `every ${duration(periodMs)}`;
  return tableRow({ key: name }, [lockLink(name), note(often)], [
    cell("Status", status(job), job.isForgotten && note("may run again")),
    cell("Next due", nextDue(job)),
    cell("Last success", lastSuccess ? [briefMoment(at), note(`${duration(node.unixMs - at)} ago`)] : "none recorded"),
    cell("Last attempt", attempt(job.lastAttempt)),
  ]);
}
