// Describes the last attempt at a run, and who has cancelled it or paused its job.

import { ask } from "./api.js";
import { badge } from "./badges.js";
import { h, said } from "./dom.js";
import { actor } from "./spans.js";

/** Returns the state of a run in one word. */
export function stateOf({ succeeded, held, cancelled, paused }) {
  if (succeeded) return "succeeded";
  if (cancelled) return held ? "stopping" : "cancelled";
  return held ? "running" : paused ? "skipped" : "failed";
}

export const runBadge = (run) => badge(stateOf(run));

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
  return run.paused ? ["paused ", byWhom(run.paused)] : whyFailed(run);
}

export const failureNote = (run) => whyUnfinished(run) && h("small", {}, whyUnfinished(run));

export const runner = (run) => said(run.owner || run.identity || "someone");

/** Returns the record of a run, or undefined if it has been forgotten or has expired. */
export const recordOf = async ({ name, key }, signal) =>
  (await ask("GET", "runs", { query: { name, key }, signal })).runs[0];

/** Returns whether a run is over without a success: it has failed, or was cancelled or skipped. */
export const hasFailed = (run) => !run.succeeded && !run.held;

/** Returns how many attempts at a run count. One that did not start does not. */
export const attemptsUsed = ({ attempts, failure }) => attempts - (failure === "FAILURE_NOT_STARTED");

/** Returns whether a run has had all the attempts that its last caller allowed. */
export const isUsedUp = (run) => run.maxAttempts > 0 && attemptsUsed(run) >= run.maxAttempts;

/** Returns whether a run is going on, or would be attempted again. */
export const canCancel = (run) => !run.succeeded && !run.cancelled && (run.held || !(run.isFinal || isUsedUp(run)));
