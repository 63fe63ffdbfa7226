// The cards at the top of a lock's page: the state of its scheduled job, and its last run if that did not succeed.

import { badge } from "./badges.js";
import { buttonRow, facts, h, hint, said } from "./dom.js";
import { button, may, node } from "./frame.js";
import { durations, lastSuccess, nextDue, scheduleOf } from "./job_list.js";
import { againButton, cancelButton, mayForget, pause, remove, resume, underCron, whenItRunsAgain } from "./run_actions.js";
import { attemptsUsed, byWhom, canCancel, hasFailed, isUsedUp, runner, stateOf, whyFailed } from "./runs.js";
import { briefMoment, count, duration, plural, zonedMoment } from "./times.js";

const headline = (...text) => h("p", {}, h("strong", {}, text));
const withNote = ([text, note]) => [text, note && h("span", { class: "faint" }, ` (${note})`)];

const WHY_NOT_REMOVABLE =
  "A paused job cannot be removed, because that would end its pause and let it start again. " +
  "To retire it, take it out of every crontab, resume it, and then remove it.";

/** Returns the card of a job. `running` has its oldest runs that hold the lock, and `others` counts the rest. */
export function jobCard(job, running, others, done) {
  const rows = [
    ["Schedule", scheduleOf(job)],
    ["Next due", !job.paused && withNote(nextDue(job))],
    ["Last success", withNote(lastSuccess(job))],
    ["Latest duration", durations(job) && withNote(durations(job))],
  ];
  const label = (run) => (running.length > 1 ? ["Cancel run ", said(run.key), "…"] : undefined);
  const mayRemove = mayForget(job.lastAttempt) && !running.length && !job.paused;
  return [
    state(job),
    running.filter((run) => !run.succeeded).map((run) => h("p", {}, progress(run))),
    others > 0 && h("p", {}, `${plural(others, "more run is", "more runs are")} going on. See the holders below.`),
    job.overdue && hint(advice(job, running)),
    h("dl", {}, facts(rows)),
    buttonRow(
      ...running.filter(canCancel).map((run) => cancelButton(run, done, label(run))),
      may("ADMIN") && job.paused && button("Resume…", () => resume(job, done), "main"),
      may("ADMIN") && button(job.paused ? "Change the pause…" : "Pause…", () => pause(job, running, done)),
      mayRemove && button("Remove the job…", () => remove(job, done)),
    ),
    job.paused && mayForget(job.lastAttempt) && hint(WHY_NOT_REMOVABLE),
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
  return headline(stateOf(job) === "not yet run" ? "This scheduled job has not run yet." : "This is a scheduled job.");
}

function progress(run) {
  const subject = ["Run ", said(run.key)];
  if (run.cancelled) return [subject, " is stopping on ", runner(run), ". It was cancelled ", byWhom(run.cancelled)];
  return [subject, " has been running on ", runner(run), ` for ${duration(node.unixMs - run.beganUnixMs)}.`];
}

function advice({ lastAttempt }, running) {
  if (running.length) {
    const hung = "If it hangs, pause the job and then cancel the run. After a break, another host would start it again.";
    return running.some(canCancel) && hung;
  }
  if (hasFailed(lastAttempt)) return "It stays overdue until a run succeeds.";
  const what = lastAttempt.succeeded ? "No host has started it since its last success." : "It has never been started.";
  return `${what} Check its scheduler, or remove the job if it is retired.`;
}

/** Returns the card of a run that did not succeed. `job` is its scheduled job, and `output` what it has printed. */
export function failureCard(run, job, output, done) {
  const when = briefMoment(Number(run.endedUnixMs) || run.beganUnixMs, true);
  const afresh = !run.schedule && [" ", h("code", {}, "lockd runs forget"), " starts the attempts afresh."];
  const titles = {
    cancelled: () => ["The last run was cancelled ", byWhom(run.cancelled)],
    skipped: () => "The last run was skipped during a pause.",
    failed: () => `The last run failed${whyFailed(run) ? `: ${whyFailed(run)}` : ""}.`,
  };
  const what =
    stateOf(run) === "skipped"
      ? ` was skipped on ${when}, without an attempt.`
      : [`, attempt ${count(run.attempts)}, by `, runner(run), `, ended on ${when}.`];
  const mayBeUnderCron = Boolean(job?.schedule);
  const again = !run.isForgotten && againButton(run, done, run.cancelled || run.schedule ? "" : "main");
  return [
    headline(titles[stateOf(run)]()),
    h("p", {}, "Run ", said(run.key), what),
    output,
    run.isForgotten ? h("p", {}, badge("may run again"), " ", whenItRunsAgain(job)) : hint(outlook(run, job), afresh),
    mayBeUnderCron && h("p", { class: "advice" }, underCron(job)),
    mayBeUnderCron && again && !canCancel(run) && hint("Under another scheduler, allow the run again, and then start its command."),
    !run.isForgotten && buttonRow(again, canCancel(run) && cancelButton(run, done)),
  ].filter(Boolean);
}

function outlook(run, job) {
  // Whoever can start `lockd cron --run` can repeat the work of a run with a schedule, without being allowed to.
  const never = (who = "you allow") =>
    run.schedule ? "no host attempts this run again by itself." : `this run is not attempted again unless ${who} it.`;
  const isSkippedForGood = run.paused && !Number(run.periodMs);
  if (run.cancelled) return `A cancellation is final, so ${never("an admin allows")}`;
  if (isSkippedForGood) return `${stateOf(run) === "failed" ? "A pause skipped its retry" : "It fell in a pause"}, so ${never()}`;
  if (run.isFinal && !run.paused) return `The failure is final, so ${never()}`;
  if (isUsedUp(run)) return `Its attempts are used up, so ${never()}`;
  if (job?.paused) return "No host tries again while the job is paused.";
  if (!(run.maxAttempts > 0)) return "The next caller with this key tries again.";
  return `The next caller tries again. The run has ${plural(run.maxAttempts - attemptsUsed(run), "attempt", "attempts")} left.`;
}
