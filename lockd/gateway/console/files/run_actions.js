// The dialogs that cancel a run or let it run again, and that pause, resume and remove a scheduled job.

import { ask, refusal } from "./api.js";
import { choice, h, said } from "./dom.js";
import { keepName, nameField, reasonField } from "./fields.js";
import { button, dialog, field, isMine, may, tell } from "./frame.js";
import { recordOf } from "./runs.js";
import { zonedMoment } from "./times.js";
import { STOP_MS, followStop, stopField, stopOutcome } from "./unlocking.js";

export const RUNS_AGAIN = "The next caller with this key runs the work, as attempt 1.";

const PAUSE_UNITS = [
  ["hours", 3_600_000],
  ["minutes", 60_000],
  ["days", 86_400_000],
];
const PAUSE_COUNT_MAX = 3650;

/** Returns whether the user may forget a run, or the job whose last attempt it is. */
export const mayForget = (run) => may("ADMIN") || (may("LOCK") && isMine(run));

export const cancelButton = (run, done, text = "Cancel the run…") =>
  may("ADMIN") && button(text, () => cancel(run, done), "danger");

export const againButton = (run, done, kind) =>
  mayForget(run) && button("Allow to run again…", () => forget(run, done), kind);

function cancel(run, done) {
  const subject = () => ["Run ", said(run.key)];
  const fields = [
    h(
      "p",
      {},
      run.held && [said(run.owner || "Its holder"), " is told to stop. "],
      "No host attempts this run again, unless you allow it later. Other runs, such as the next scheduled one, go ahead.",
    ),
    run.held && stopField(),
    reasonField(),
    nameField(),
  ];
  function report(answer) {
    const [stop, kind] = stopOutcome(answer.run ?? run, answer, answer.outcome === "RELEASED");
    if (answer.cancelled) tell([subject(), " was cancelled. ", stop], kind);
    else if (answer.run?.succeeded) tell([subject(), " has succeeded, so it was not cancelled."], "failed");
    else if (answer.run) tell([subject(), " has been allowed to run again since it was cancelled."], "failed");
    else tell([subject(), " has no record any more, so it can run again."], "failed");
  }
  async function act({ stopMs, ...given }, { request }) {
    keepName(given.owner);
    const body = { name: run.name, key: run.key, ...given, now: Number(stopMs) === STOP_MS.atOnce, request };
    const send = () => ask("POST", "runs/cancel", { body });
    const answer = await send();
    if (answer.outcome === "STOPPING") followStop(answer.run, send, report).then(done);
    else report(answer);
    done();
  }
  // Every dialog has a Cancel button that closes it, so this one needs another verb.
  dialog(["Cancel run ", said(run.key), "?"], fields, run.held ? "Stop the run" : "Stop its retries", act, "danger");
}

function forget(run, done) {
  const text = h("p", {}, "This forgets the run's record, and starts nothing by itself. ", RUNS_AGAIN);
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

/** Opens the dialog that pauses a job, or that gives its pause another end. */
export function pause({ name, lastAttempt }, done) {
  const running = lastAttempt.held && !lastAttempt.cancelled && " The run that has already started goes on.";
  const fields = [
    h("p", {}, "No host starts this job during the pause, and the skipped runs are not made up.", running),
    field("Pause for", h("input", { name: "amount", type: "number", required: true, min: 1, max: PAUSE_COUNT_MAX })),
    field("Unit", choice("unitMs", PAUSE_UNITS)),
    reasonField(),
    nameField(),
  ];
  dialog(["Pause ", said(name), "?"], fields, "Pause", async ({ amount, unitMs, ...given }, { request }) => {
    keepName(given.owner);
    const body = { name, durationMs: amount * unitMs, ...given, request };
    const { paused, job } = await ask("POST", "periodic-jobs/pause", { body });
    done();
    if (!paused || !job) throw refusal("This job has been removed, so it is not paused.");
    if (job.paused) tell([said(name), ` is paused until ${zonedMoment(job.pause.untilUnixMs)}.`]);
    else tell([said(name), " was paused, but that pause has already ended."], "failed");
  });
}

export function resume({ name }, done) {
  const fields = [h("p", {}, "The job runs again at its next scheduled time. Skipped runs are not made up."), nameField()];
  dialog(["Resume ", said(name), "?"], fields, "Resume", async ({ owner }, { request }) => {
    keepName(owner);
    const { resumed } = await ask("POST", "periodic-jobs/resume", { body: { name, owner, request } });
    if (resumed) tell([said(name), " was resumed."]);
    else tell([said(name), " was no longer paused. Nothing was changed."], "failed");
    done();
  });
}

/** Opens the dialog that removes a retired job from the list. */
export function remove({ name }, done) {
  const text = [
    h("p", {}, "Do this if the job is retired. It is then no longer listed, or reported as overdue or failed."),
    h("p", {}, "This stops no scheduler, and keeps the run records. The job is listed again at its next attempt."),
  ];
  async function act() {
    const { forgotten, run } = await ask("DELETE", "runs", { query: { name, job: true } });
    if (forgotten || !run) tell([said(name), " was removed from the scheduled jobs."]);
    else tell([said(name), " has been started or paused in the meantime. Nothing was changed."], "failed");
    done();
  }
  dialog(["Remove ", said(name), "?"], text, "Remove", act, "danger");
}
