// The list of scheduled jobs. The overview's search shows its first rows, and the Jobs page all of them.

import { ask } from "./api.js";
import { badge } from "./badges.js";
import { cell, h, said } from "./dom.js";
import { node } from "./frame.js";
import { lockLink } from "./links.js";
import { failureNote, runBadge, runner } from "./runs.js";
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

export function jobRow(job) {
  const { name, periodMs, schedule, lastSuccess, dueUnixMs } = job;
  const at = lastSuccess?.endedUnixMs;
  const left = dueUnixMs - node.unixMs;
  const often = schedule ? h("code", {}, said(schedule)) : `every ${duration(periodMs)}`;
  return h(
    "tr",
    { key: name },
    h("th", { scope: "row" }, lockLink(name), note(often)),
    cell("Status", status(job)),
    cell("Next due", [briefMoment(dueUnixMs), note(left > 0 ? `in ${duration(left)}` : `${duration(-left)} ago`)]),
    cell("Last success", lastSuccess ? [briefMoment(at), note(`${duration(node.unixMs - at)} ago`)] : "none recorded"),
    cell("Last attempt", attempt(job.lastAttempt)),
  );
}
