// The runs of a lock: its scheduled job, its latest failure, which work has succeeded, and who did it.

import { Problem, ask } from "./api.js";
import { actionsCell, byId, cell, h, put, said, showItems } from "./dom.js";
import { inWords, pager } from "./forms.js";
import { live } from "./frame.js";
import { failureCard, jobCard } from "./job_card.js";
import { againButton, cancelButton } from "./run_actions.js";
import { attemptsUsed, canCancel, failureNote, hasFailed, recordOf, runBadge, runner } from "./runs.js";
import { briefMoment, clock, count, duration, preciseDuration } from "./times.js";

const ROWS = 10;
const EVERY_MS = 10_000;

/** The job of the page's lock, as it was last shown. It is undefined if the lock has none. */
export let shownJob;

/** Returns the job of a name, and its last attempt if that has failed. That of a job outlasts its record. */
async function loadLatest(name, signal) {
  const { jobs } = await ask("GET", "periodic-jobs", { query: { prefix: name, limit: 1 }, signal });
  const job = jobs.find((each) => each.name === name);
  const last = job?.lastAttempt ?? (await ask("GET", "runs", { query: { name, limit: 1 }, signal })).runs[0];
  if (!last || !hasFailed(last)) return { job };
  const record = await recordOf(last, signal);
  return { job, failure: record?.token === last.token ? record : { ...last, isForgotten: !record } };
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

  function show({ runs, next, job, failure, error }) {
    shownJob = job;
    byId("job").hidden = !job;
    byId("job").classList.toggle("attention", Boolean(job?.overdue || job?.paused));
    byId("job").classList.toggle("paused", Boolean(job?.paused));
    put(byId("job"), job && jobCard(job, reload));
    byId("failure").hidden = !failure;
    put(byId("failure"), failure && failureCard(failure, reload));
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
  const hasRun = !run.paused || attemptsUsed(run) > 0;
  return h(
    "tr",
    { key: run.key },
    h("th", { scope: "row", class: "name" }, said(run.key)),
    cell("Status", [runBadge(run), failureNote(run)]),
    cell("Ran on", hasRun && runner(run)),
    cell("Attempts", count(hasRun ? run.attempts : 0)),
    cell("Start", briefMoment(run.beganUnixMs, true)),
    cell("Took", hasRun && run.endedUnixMs > 0 && preciseDuration(Math.max(0, run.endedUnixMs - run.beganUnixMs))),
    cell("Expires in", run.expiresMs > 0 && duration(run.expiresMs - clock())),
    actionsCell(hasFailed(run) ? [againButton(run, done)] : canCancel(run) && [cancelButton(run, done, "Cancel…")]),
  );
}
