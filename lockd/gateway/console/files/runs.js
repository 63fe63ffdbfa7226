// Describes the last attempt at a run.

import { ask } from "./api.js";
import { badge } from "./badges.js";
import { h, said } from "./dom.js";

/** Returns a badge with the state of a run's last attempt. */
export const runBadge = ({ succeeded, held }) => badge(succeeded ? "succeeded" : held ? "running" : "failed");

const FAILURES = {
  FAILURE_EXIT_CODE: (code) => `exit code ${code}`,
  FAILURE_SIGNAL: (code) => `killed by signal ${code}`,
  FAILURE_TIME_LIMIT: () => "time limit",
  FAILURE_STOPPED: (code) => (code ? `stopped by signal ${code}` : "stopped"),
  FAILURE_ERROR: () => "exception",
  FAILURE_EXPIRED: () => "host lost",
  FAILURE_BROKEN: () => "lock broken",
  FAILURE_NOT_STARTED: (code) => (code === 127 ? "command missing" : "not started"),
};

/** Returns why a run's last attempt failed, or undefined if the cluster does not know that. */
export const whyFailed = ({ failure, failureCode }) => FAILURES[failure]?.(failureCode);

export const failureNote = (run) => whyFailed(run) && h("small", {}, whyFailed(run));

export const runner = (run) => said(run.owner || run.identity || "someone");

/** Returns the record of a run, or undefined if it has been forgotten or has expired. */
export const recordOf = async ({ name, key }, signal) =>
  (await ask("GET", "runs", { query: { name, key }, signal })).runs[0];

export const hasFailed = (run) => !run.succeeded && !run.held;
