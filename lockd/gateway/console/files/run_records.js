// The runs of a lock: its scheduled job, its latest failure, which work has succeeded, and who did it.

import { Problem, ask } from "./api.js";
import { actionsCell, byId, cell, h, put, said, showItems } from "./dom.js";
import { inWords, pager } from "./forms.js";
import { live } from "./frame.js";
import { failureCard, jobCard } from "./job_card.js";
import { earlierFailureCard, loadFailure, outputOf } from "./job_output.js";
import { againButton, cancelButton } from "./run_actions.js";
import { canCancel, failureNote, hasFailed, jobOf, recordOf, runner, runningHolds, stateBadge, stateOf } from "./runs.js";
import { briefMoment, clock, count, duration, preciseDuration } from "./times.js";

const ROWS = 10;
const EVERY_MS = 10_000;

/** The runs that the job's card last showed as holding the lock. */
export let runsOnCard = [];

/** Returns the job of a name, its runs that hold the lock, its latest failure, and its last attempt if that has failed. */
async function loadLatest(name, signal) {
  const job = await jobOf(name, signal);
  const last = job?.lastAttempt ?? (await ask("GET", "runs", { query: { name, limit: 1 }, signal })).runs[0];
  const found = job && { job, ...(await loadRunning(job, signal)), latestFailure: await loadFailure(job, signal) };
  if (!last || !hasFailed(last)) return found;
  const record = await recordOf(last, signal); // The last attempt of a job outlasts its record.
  return { ...found, failure: record?.token === last.token ? record : { ...last, isForgotten: !record } };
}

/** Returns the oldest runs of a job that hold its lock, since one of those is the one that hangs, and counts the rest. */
async function loadRunning({ name, lastAttempt }, signal) {
  const { holds, total } = await runningHolds(name);
  const others = total - holds.length;
  const records = await Promise.all(holds.filter(({ key }) => key !== lastAttempt.key).map((hold) => recordOf(hold, signal)));
  if (!others || records.length < holds.length) records.push(lastAttempt);
  return { running: records.filter((run) => run?.held).sort((one, other) => one.token - other.token), others };
}

/** Keeps the page's job, its failure and its table of run records up to date, and returns a function that reloads them. */
export function showRuns(name) {
  const pages = pager(() => reload(), "", "runs-");

  /** Loads a page. The rest of the lock's page works without it, so an error is shown in its place. */
  async function load(signal) {
    try {
      const page = await ask("GET", "runs", { query: { name, after: pages.cursor(), limit: ROWS }, signal });
      return { ...page, ...(await loadLatest(name, signal)) };
    } catch (problem) {
      if (!(problem instanceof Problem) || [0, 401].includes(problem.status)) throw problem;
      return { runs: [], next: "", error: [400, 403].includes(problem.status) ? "" : inWords(problem) };
    }
  }

  function show({ runs, next, job, running = [], others, failure, latestFailure, error }) {
    runsOnCard = running;
    byId("job").hidden = !job;
    byId("job").classList.toggle("attention", Boolean(job?.overdue || job?.paused));
    byId("job").classList.toggle("paused", Boolean(job?.paused));
    put(byId("job"), job && jobCard(job, running, others, reload));
    const isLatest = Boolean(failure) && failure.token === latestFailure?.run?.token;
    byId("failure").hidden = !failure;
    put(byId("failure"), failure && failureCard(failure, job, isLatest && outputOf(latestFailure), reload));
    const earlier = !isLatest && latestFailure;
    byId("earlier").hidden = !earlier;
    byId("earlier").classList.toggle("attention", Boolean(job?.failed));
    put(byId("earlier"), earlier && earlierFailureCard(job, earlier));
    byId("runs-part").hidden = !runs.length && !error && !pages.cursor();
    byId("runs-error").textContent = error ? `The run records are not available. ${error}` : "";
    const lines = runs.map((run) => line(run, reload));
    showItems("runs", lines, "runs-table");
    pages.show(next, { isEmpty: !runs.length && !error });
  }

  const reload = live(load, show, EVERY_MS, { ticks: false });
  return reload;
}

function line(run, done) {
  const hasRun = stateOf(run) !== "skipped";
  return h(
    "tr",
    { key: run.key },
    h("th", { scope: "row", class: "name" }, said(run.key)),
    cell("Status", [stateBadge(run), failureNote(run)]),
    cell("Ran on", hasRun && runner(run)),
    cell("Attempts", count(hasRun ? run.attempts : 0)),
    cell("Start", briefMoment(run.beganUnixMs, true)),
    cell("Took", hasRun && run.endedUnixMs > 0 && preciseDuration(Math.max(0, run.endedUnixMs - run.beganUnixMs))),
    cell("Expires in", run.expiresMs > 0 && duration(run.expiresMs - clock())),
    actionsCell(hasFailed(run) ? [againButton(run, done)] : canCancel(run) && [cancelButton(run, done, "Cancel…")]),
  );
}
