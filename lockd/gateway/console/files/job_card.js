// The cards at the top of a lock's page: the state of its scheduled job, and its last run if that did not succeed.

import { badge } from "./badges.js";
import { buttonRow, facts, h, hint, said } from "./dom.js";
import { button, may, node } from "./frame.js";
import { lastSuccess, nextDue, scheduleOf } from "./job_list.js";
import { RUNS_AGAIN, againButton, cancelButton, mayForget, pause, remove, resume } from "./run_actions.js";
import { attemptsUsed, byWhom, canCancel, isUsedUp, runner, whyFailed } from "./runs.js";
import { briefMoment, count, duration, plural, zonedMoment } from "./times.js";

const headline = (...text) => h("p", {}, h("strong", {}, text));
const withNote = ([text, note]) => [text, note && h("span", { class: "faint" }, ` (${note})`)];

export function jobCard(job, done) {
  const run = job.lastAttempt;
  const rows = [
    ["Schedule", scheduleOf(job)],
    ["Next due", !job.paused && withNote(nextDue(job))],
    ["Last success", withNote(lastSuccess(job))],
  ];
  return [
    state(job),
    run.held && !run.succeeded && h("p", {}, progress(run)),
    job.overdue && hint(advice(run)),
    h("dl", {}, facts(rows)),
    buttonRow(
      run.held && canCancel(run) && cancelButton(run, done),
      may("ADMIN") && job.paused && button("Resume…", () => resume(job, done), "main"),
      may("ADMIN") && button(job.paused ? "Change the pause…" : "Pause…", () => pause(job, done)),
      mayForget(run) && !run.held && !job.paused && button("Remove the job…", () => remove(job, done)),
    ),
  ];
}

function state(job) {
  if (job.paused) {
    return [
      headline(`This job is paused until ${zonedMoment(job.pause.untilUnixMs)}.`),
      h("p", {}, `Paused on ${briefMoment(job.pause.sinceUnixMs)} `, byWhom(job.pause)),
    ];
  }
  if (job.overdue) return headline(`This job has been overdue since ${zonedMoment(job.overdueUnixMs)}.`);
  return headline("This is a scheduled job.");
}

function progress(run) {
  const subject = ["Run ", said(run.key)];
  if (run.cancelled) return [subject, " is stopping on ", runner(run), ". It was cancelled ", byWhom(run.cancelled)];
  return [subject, " has been running on ", runner(run), ` for ${duration(node.unixMs - run.beganUnixMs)}.`];
}

function advice(run) {
  if (run.held) return canCancel(run) && "If it hangs, cancel it. After a break, another host would start it again.";
  if (!run.succeeded) return "It stays overdue until a run succeeds.";
  return "No host has started it since its last success. Check its scheduler, or remove the job if it is retired.";
}

export function failureCard(run, done) {
  const when = briefMoment(Number(run.endedUnixMs) || run.beganUnixMs, true);
  const why = whyFailed(run) ? `: ${whyFailed(run)}` : "";
  return [
    headline(run.cancelled ? ["The last run was cancelled ", byWhom(run.cancelled)] : `The last run failed${why}.`),
    h("p", {}, "Run ", said(run.key), `, attempt ${count(run.attempts)}, by `, runner(run), `, ended on ${when}.`),
    run.isForgotten
      ? h("p", {}, badge("may run again"), " ", RUNS_AGAIN)
      : [
          hint(outlook(run), " ", h("code", {}, "lockd runs forget"), " starts the attempts afresh."),
          buttonRow(againButton(run, done, run.cancelled ? "" : "main"), canCancel(run) && cancelButton(run, done)),
        ],
  ];
}

function outlook(run) {
  const never = "this run is not attempted again unless you allow it.";
  if (run.cancelled) return `A cancellation is final, so ${never}`;
  if (run.paused) return `Its retry was skipped during a pause, so ${never}`;
  if (run.isFinal) return `The failure is final, so ${never}`;
  if (isUsedUp(run)) return `Its attempts are used up, so ${never}`;
  if (!(run.maxAttempts > 0)) return "The next caller with this key tries again.";
  return `The next caller tries again. The run has ${plural(run.maxAttempts - attemptsUsed(run), "attempt", "attempts")} left.`;
}
