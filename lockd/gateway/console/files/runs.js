// Describes the last attempt at a run, and who has cancelled it or paused its job.

import { ask } from "./api.js";
import { badge } from "./badges.js";
import { h, said } from "./dom.js";
import { actor } from "./spans.js";

/** Returns the state that the node gives a run or a job, in words. */
export const stateOf = ({ state }) => state.replace(/^[A-Z]+_/, "").replaceAll("_", " ").toLowerCase();

export const stateBadge = (runOrJob) => badge(stateOf(runOrJob));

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

/** Returns the scheduled job with this name, or undefined if there is none. */
export async function jobOf(name, signal) {
  const { jobs } = await ask("GET", "periodic-jobs", { query: { prefix: name, limit: 1 }, signal });
  return jobs.find((each) => each.name === name);
}

/** Returns whether a run is over without a success: it has failed, or was cancelled or skipped. */
export const hasFailed = (run) => ["failed", "cancelled", "skipped"].includes(stateOf(run));

/** Returns how many attempts at a run count. One that did not start does not. */
export const attemptsUsed = ({ attempts, failure }) => attempts - (failure === "FAILURE_NOT_STARTED");

/** Returns whether a run has had all the attempts that its last caller allowed. */
export const isUsedUp = (run) => run.maxAttempts > 0 && attemptsUsed(run) >= run.maxAttempts;

/** Returns whether a run is going on, or would be attempted again. */
export const canCancel = (run) =>
  stateOf(run) === "running" || (stateOf(run) === "failed" && !run.isFinal && !isUsedUp(run));
