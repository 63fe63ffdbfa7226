// The dialogs that cancel a run or let it run again, and that pause, resume and remove a scheduled job.

import { Problem, ask, get, refusal } from "./api.js";
import { choice, h, put, said } from "./dom.js";
import { keepName, nameField, reasonField } from "./fields.js";
import { button, dialog, field, isMine, may, tell } from "./frame.js";
import { byWhom, canCancel, jobOf, recordOf } from "./runs.js";
import { plural, zonedMoment } from "./times.js";
import { STOP_MS, followStop, stopField, stopOutcome } from "./unlocking.js";

/** Says when a run without a record starts again. `job` is its scheduled job, if it has one. */
export const whenItRunsAgain = (job) =>
  job?.paused
    ? `The job is paused until ${zonedMoment(job.pause.untilUnixMs)}, so callers are still skipped. Resume it first.`
    : "The next caller with this key runs the work, as attempt 1.";

const shellWord = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** Says how to run a job with a schedule again. `lockd cron` does not come back to a time that it is done with. */
export const underCron = ({ name, paused }) => [
  ["If ", h("code", {}, "lockd cron"), " runs this job, start it again on one of its hosts, as the job's user"],
  paused ? ". This ignores the pause: " : ": ",
  h("code", { class: "command" }, "lockd cron CRONTAB --run ", said(shellWord(name))),
];

/** Returns a paragraph that is filled with what `load` finds out, because the page behind a dialog may be old. */
function lookedUp(load, otherwise) {
  const paragraph = h("p", { "aria-live": "polite" });
  load().then(
    (text) => put(paragraph, text),
    (problem) => (problem instanceof Problem ? put(paragraph, otherwise) : Promise.reject(problem)),
  );
  return paragraph;
}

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
  (run.cancelled ? may("ADMIN") : mayForget(run)) && button("Allow to run again…", () => forget(run, done), kind);

/** Warns of the other runs that are waiting for this one to stop, or returns null if there are none. */
async function runsBehind({ name, key }) {
  const { holders, waiters } = await get(name);
  const overlaps = holders.some((holder) => holder.key === key && holder.mode === "SHARED");
  const behind = waiters.filter((each) => each.key && each.key !== key && !(overlaps && each.mode === "SHARED"));
  const keys = [...new Set(behind.map((each) => each.key))];
  if (!keys.length) return null;
  const more = keys.length > 1 && `, with ${plural(keys.length - 1, "more run", "more runs")} behind it`;
  return [
    h("strong", {}, "Run ", said(keys[0]), " is waiting", more, ", and starts when this one has stopped."),
    Boolean(await jobOf(name)) && " To prevent that, pause the job first.",
  ];
}

function cancel(run, done) {
  const subject = () => ["Run ", said(run.key)];
  const fields = [
    h(
      "p",
      {},
      run.held && [said(run.owner || "Its holder"), " is told to stop. "],
      "No host attempts this run again by itself. Other runs, such as the next scheduled one, go ahead.",
    ),
    run.held && lookedUp(() => runsBehind(run), "It is not known whether another run is waiting to start."),
    run.held && stopField(),
    reasonField(),
    nameField(),
  ];
  function report(answer, { owner, reason }) {
    const [stop, kind] = stopOutcome(answer.run ?? run, answer, answer.outcome === "RELEASED");
    const first = answer.run?.cancelled; // A run keeps its first cancellation.
    const isOwn = first?.by === owner && first.reason === reason;
    if (answer.cancelled && isOwn) tell([subject(), " was cancelled. ", stop], kind);
    else if (answer.cancelled) tell([subject(), " had already been cancelled ", byWhom(first), ". ", stop], kind);
    else if (answer.run?.succeeded) tell([subject(), " has succeeded, so it was not cancelled."], "failed");
    else if (answer.run) tell([subject(), " has been allowed to run again since it was cancelled."], "failed");
    else tell([subject(), " has no record any more, so it can run again."], "failed");
  }
  async function act({ stopMs, ...given }, { request }) {
    keepName(given.owner);
    const body = { name: run.name, key: run.key, ...given, now: Number(stopMs) === STOP_MS.atOnce, request };
    const send = () => ask("POST", "runs/cancel", { body });
    const answer = await send();
    if (answer.outcome === "STOPPING") followStop(answer.run, send, (last) => report(last, given)).then(done);
    else report(answer, given);
    done();
  }
  // Every dialog has a Cancel button that closes it, so this one needs another verb.
  dialog(["Cancel run ", said(run.key), "?"], fields, run.held ? "Stop the run" : "Stop its retries", act, "danger");
}

function forget(run, done) {
  async function whatFollows() {
    const job = await jobOf(run.name);
    return [whenItRunsAgain(job), Boolean(job?.schedule) && [" ", underCron(job)]];
  }
  const fields = [
    h("p", {}, "This forgets the run's record, and starts nothing by itself."),
    lookedUp(whatFollows),
    Boolean(run.cancelled) && nameField(), // The history says who has undone a cancellation.
  ];
  dialog(["Allow ", said(run.key), " to run again?"], fields, "Allow", async ({ owner }) => {
    if (owner) keepName(owner);
    const now = await recordOf(run);
    // The page may be old, and forgetting a later attempt could repeat work that has succeeded.
    const isSame = !now || (now.token === run.token && Boolean(now.cancelled) === Boolean(run.cancelled));
    const answer = isSame && (await ask("DELETE", "runs", { query: { name: run.name, key: run.key, owner } }));
    if (answer.forgotten && answer.run.succeeded) {
      tell([said(run.key), " had just succeeded. That was forgotten too, so its work can be repeated."], "failed");
    } else if (answer && (answer.forgotten || !answer.run)) {
      tell([said(run.key), " may run again."]);
    } else {
      tell([said(run.key), " has been attempted again or cancelled in the meantime. Nothing was changed."], "failed");
    }
    done();
  });
}

const afterPause = ({ periodMs }) =>
  periodMs > 0
    ? "Afterwards, its next start runs it, unless it has already succeeded in that period."
    : "Afterwards, it runs at its next scheduled time. Skipped times are not made up.";

/** Opens the dialog that pauses a job, or that gives its pause another end. */
export function pause(job, running, done) {
  const { name } = job;
  const goesOn = running.some(canCancel) && " What has already started goes on.";
  const fields = [
    job.paused && h("p", {}, `It is paused until ${zonedMoment(job.pause.untilUnixMs)} `, byWhom(job.pause)),
    job.paused && h("p", {}, "The new pause replaces that one, and is counted from now."),
    h("p", {}, "No scheduler starts this job during the pause. ", afterPause(job), goesOn),
    field("Pause for", h("input", { name: "amount", type: "number", required: true, min: 1, max: PAUSE_COUNT_MAX })),
    field("Unit", choice("unitMs", PAUSE_UNITS)),
    reasonField(),
    nameField(),
  ];
  dialog([job.paused ? "Change the pause of " : "Pause ", said(name), "?"], fields, "Pause", async ({ amount, unitMs, ...given }, { request }) => {
    keepName(given.owner);
    const body = { name, durationMs: amount * unitMs, ...given, request };
    const { paused, job: now } = await ask("POST", "periodic-jobs/pause", { body });
    done();
    if (!paused || !now) throw refusal("This job has been removed, so it is not paused.");
    if (now.paused) tell([said(name), ` is paused until ${zonedMoment(now.pause.untilUnixMs)}.`]);
    else tell([said(name), " was paused, but that pause has already ended."], "failed");
  });
}

export function resume(job, done) {
  const { name } = job;
  const fields = [h("p", {}, "This ends the pause. ", afterPause(job)), nameField()];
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
    h("p", {}, "Its run records stay, but any output that is kept for it is deleted."),
    h(
      "p",
      {},
      ["This stops no scheduler, so take the job out of every crontab first. A running ", h("code", {}, "lockd cron")],
      " that still has it puts it back within a minute, and any other scheduler does at the job's next run.",
    ),
  ];
  async function act() {
    const { forgotten, run } = await ask("DELETE", "runs", { query: { name, job: true } });
    if (forgotten || !run) tell([said(name), " was removed from the scheduled jobs."]);
    else tell([said(name), " has been started or paused in the meantime. Nothing was changed."], "failed");
    done();
  }
  dialog(["Remove ", said(name), "?"], text, "Remove", act, "danger");
}
