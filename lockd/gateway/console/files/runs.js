// The run records of a lock: which work has succeeded, who did it, and after how many attempts.

import { Problem, ask } from "./api.js";
import { badge } from "./badges.js";
import { byId, cell, h, put, said } from "./dom.js";
import { pager } from "./forms.js";
import { live } from "./frame.js";
import { briefMoment, clock, count, duration, preciseDuration } from "./times.js";

const ROWS = 10;
const EVERY_MS = 10_000;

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
  FAILURE_NOT_STARTED: () => "not started",
};

/** Returns why a run's last attempt failed, or undefined if the cluster does not know that. */
export const whyFailed = ({ failure, failureCode }) => FAILURES[failure]?.(failureCode);

export const failureNote = (run) => whyFailed(run) && h("small", {}, whyFailed(run));

export const runner = (run) => said(run.owner || run.identity || "someone");

/** Keeps the page's table of run records up to date, and returns a function that reloads it. */
export function showRuns(name) {
  const pages = pager(() => reload(), "", "runs-");

  /** Loads a page. The rest of the lock's page works without it, so an error is shown in its place. */
  async function load(signal) {
    try {
      return await ask("GET", "runs", { query: { name, after: pages.cursor(), limit: ROWS }, signal });
    } catch (problem) {
      if (!(problem instanceof Problem) || [0, 401].includes(problem.status)) throw problem;
      return { runs: [], next: "", error: [400, 403].includes(problem.status) ? "" : problem.message };
    }
  }

  function show({ runs, next, error }) {
    byId("runs-part").hidden = !runs.length && !error && !pages.cursor();
    byId("runs-table").hidden = !runs.length;
    byId("runs-error").textContent = error ? `The run records are not available. ${error}` : "";
    put(byId("runs"), runs.map(line));
    pages.show(next);
  }

  const reload = live(load, show, EVERY_MS, { ticks: false });
  return reload;
}

function line(run) {
  return h(
    "tr",
    { key: run.key },
    h("th", { scope: "row", class: "name" }, said(run.key)),
    cell("Status", [runBadge(run), failureNote(run)]),
    cell("Ran on", runner(run)),
    cell("Attempts", count(run.attempts)),
    cell("Start", briefMoment(run.beganUnixMs, true)),
    cell("Took", run.endedUnixMs > 0 && preciseDuration(Math.max(0, run.endedUnixMs - run.beganUnixMs))),
    cell("Expires in", run.expiresMs > 0 && duration(run.expiresMs - clock())),
  );
}
