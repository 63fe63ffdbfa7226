// Describes the last attempt at a run, and who has cancelled it or paused its job.

import { ask, get } from "./api.js";
import { badge } from "./badges.js";
import { h, said } from "./dom.js";
import { actor } from "./spans.js";

/** Returns the state that the node gives a run or a job, in words. */
export const stateOf = ({ state }) => state.replace(/^[A-Z]+_/, "").replaceAll("_", " ").toLowerCase();

export const stateBadge = (runOrJob) => badge(stateOf(runOrJob));

/** Returns the badges of a job. Each one that is counted as failed says so, even if another state matters more. */
export const jobBadges = (job) => [stateBadge(job), job.failed && stateOf(job) !== "failed" && badge("failed")];

const WHY_NOT_STARTED = { 127: "command missing", 64: "redirection refused" };
const FAILURES = {
  FAILURE_EXIT_CODE: (code) => `exit code ${code}`,
  FAILURE_SIGNAL: (code) => `killed by signal ${code}`,
  FAILURE_TIME_LIMIT: () => "time limit",
  FAILURE_STOPPED: (code) => (code ? `stopped by signal ${code}` : "stopped"),
  FAILURE_ERROR: () => "exception",
  FAILURE_EXPIRED: () => "host lost",
  FAILURE_BROKEN: () => "lock broken",
  FAILURE_NOT_STARTED: (code) => WHY_NOT_STARTED[code] ?? "not started",
};

/** Returns why a run's last attempt failed, or undefined if the cluster does not know that. */
export const whyFailed = ({ failure, failureCode }) => FAILURES[failure]?.(failureCode);

/** Says who has cancelled a run or paused a job, and why. */
export const byWhom = (intervention) => ["by ", actor(intervention), ": ", said(intervention.reason)];

/** Says why a run has not succeeded, or returns undefined. */
export function whyUnfinished(run) {
  if (run.cancelled) return byWhom(run.cancelled);
  if (!run.paused) return whyFailed(run);
  const failure = stateOf(run) === "failed" && [whyFailed(run) && `${whyFailed(run)}; `, "retry skipped, "];
  return [failure, "paused ", byWhom(run.paused)];
}

export const failureNote = (run) => whyUnfinished(run) && h("small", {}, whyUnfinished(run));

export const runner = (run) => said(run.owner || run.identity || "someone");

/** Returns the record of a run, or undefined if it has been forgotten or has expired. */
export const recordOf = async ({ name, key }, signal) =>
  (await ask("GET", "runs", { query: { name, key }, signal })).runs[0];

/** Returns the scheduled job with this name, or undefined if there is none. `sinceMs` adds the counts of its runs. */
export async function jobOf(name, signal, sinceMs) {
  const { jobs } = await ask("GET", "periodic-jobs", { query: { prefix: name, limit: 1, sinceMs }, signal });
  return jobs.find((each) => each.name === name);
}

const HOLDS_READ = 10;

/** Returns the holds of a job's oldest runs, and the `total` of its runs that hold the lock. */
export async function runningHolds(name) {
  const { holders, holdersCount } = await get(name, HOLDS_READ);
  const holds = holders.filter(({ key, tree }) => key && !tree);
  return { holds, total: holdersCount - (holders.length - holds.length) };
}

/** Returns whether a run is over without a success: it has failed, or was cancelled or skipped. */
export const hasFailed = (run) => ["failed", "cancelled", "skipped"].includes(stateOf(run));

/** Returns a job's attempt that failed most recently, or undefined. A job from release 0.21 has only its last attempt. */
export const lastFailure = ({ lastAttempt, lastFailure }) =>
  lastFailure ?? (["failed", "cancelled"].includes(stateOf(lastAttempt)) ? lastAttempt : undefined);

/** Says why and where a job has failed, or who has cancelled its run. Returns undefined if neither has happened. */
export function whyJobFailed(job) {
  const { lastAttempt } = job;
  if (lastAttempt.cancelled) return ["cancelled ", byWhom(lastAttempt.cancelled)];
  if (stateOf(lastAttempt) === "skipped") return ["skipped, ", whyUnfinished(lastAttempt)];
  const failure = job.failed ? lastFailure(job) : undefined;
  return failure && [whyFailed(failure) ?? "failed", " on ", runner(failure)];
}

/** Returns how many attempts at a run count. One that did not start does not. */
export const attemptsUsed = ({ attempts, failure }) => attempts - (failure === "FAILURE_NOT_STARTED");

/** Returns whether a run has had all the attempts that its last caller allowed. */
export const isUsedUp = (run) => run.maxAttempts > 0 && attemptsUsed(run) >= run.maxAttempts;

/** Returns whether a run is going on, or would be attempted again. */
export const canCancel = (run) =>
  stateOf(run) === "running" || (stateOf(run) === "failed" && !run.isFinal && !isUsedUp(run));
