// The run records of a lock: its latest failure, which work has succeeded, who did it, and after how many attempts.

import { Problem, ask } from "./api.js";
import { badge } from "./badges.js";
import { actionsCell, buttonRow, byId, cell, h, hint, put, said, showItems } from "./dom.js";
import { inWords, pager } from "./forms.js";
import { button, dialog, isMine, live, may, tell } from "./frame.js";
import { failureNote, hasFailed, recordOf, runBadge, runner, whyFailed } from "./runs.js";
import { briefMoment, clock, count, duration, preciseDuration } from "./times.js";

const ROWS = 10;
const EVERY_MS = 10_000;
const RUNS_AGAIN = "The next caller with this key runs the work, as attempt 1.";

/** Returns the last attempt under a name if it has failed. That of a scheduled job outlasts its record. */
async function loadFailure(name, signal) {
  const { jobs } = await ask("GET", "periodic-jobs", { query: { prefix: name, limit: 1 }, signal });
  const last =
    jobs[0]?.name === name
      ? jobs[0].lastAttempt
      : (await ask("GET", "runs", { query: { name, limit: 1 }, signal })).runs[0];
  return last && hasFailed(last) && { ...last, isForgotten: !(await recordOf(last, signal)) };
}

/** Keeps the page's failure and its table of run records up to date, and returns a function that reloads them. */
export function showRuns(name) {
  const pages = pager(() => reload(), "", "runs-");

  /** Loads a page. The rest of the lock's page works without it, so an error is shown in its place. */
  async function load(signal) {
    try {
      const page = await ask("GET", "runs", { query: { name, after: pages.cursor(), limit: ROWS }, signal });
      return { ...page, failure: await loadFailure(name, signal) };
    } catch (problem) {
      if (!(problem instanceof Problem) || [0, 401].includes(problem.status)) throw problem;
      return { runs: [], next: "", error: [400, 403].includes(problem.status) ? "" : inWords(problem) };
    }
  }

  function show({ runs, next, failure, error }) {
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

function failureCard(run, done) {
  const why = whyFailed(run) ? `: ${whyFailed(run)}` : "";
  const when = briefMoment(Number(run.endedUnixMs) || run.beganUnixMs, true);
  const outlook = run.isFinal
    ? "The failure is final, so this run is not attempted again unless you allow it."
    : "The next caller tries again, unless its attempts are used up.";
  return [
    h("p", {}, h("strong", {}, `The last run failed${why}.`)),
    h("p", {}, "Run ", said(run.key), `, attempt ${count(run.attempts)}, by `, runner(run), `, ended on ${when}.`),
    run.isForgotten
      ? h("p", {}, badge("may run again"), " ", RUNS_AGAIN)
      : [
          hint(outlook, " ", h("code", {}, "lockd runs forget"), " starts the attempts afresh."),
          buttonRow(againButton(run, done, "main")),
        ],
  ];
}

const againButton = (run, done, kind) =>
  (may("ADMIN") || (may("LOCK") && isMine(run))) && button("Allow to run again…", () => forget(run, done), kind);

function forget(run, done) {
  const text = h("p", {}, "This forgets the failed attempts, and starts nothing by itself. ", RUNS_AGAIN);
  dialog(["Allow ", said(run.key), " to run again?"], text, "Allow", async () => {
    const now = await recordOf(run);
    // The page may be old, and forgetting a later attempt could repeat work that has succeeded.
    const isSame = !now || now.token === run.token;
    const answer = isSame && (await ask("DELETE", "runs", { query: { name: run.name, key: run.key } }));
    if (answer.forgotten && answer.run.succeeded) {
      tell([said(run.key), " had just succeeded. That was forgotten too, so its work can be repeated."], "failed");
    } else if (answer && (answer.forgotten || !answer.run)) {
      tell([said(run.key), " may run again."]);
    } else {
      tell([said(run.key), " has been attempted again in the meantime. Nothing was changed."], "failed");
    }
    done();
  });
}

function line(run, done) {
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
    actionsCell(hasFailed(run) && [againButton(run, done)]),
  );
}
