// The dialog that acquires a lock.

import { ask, refusal } from "./api.js";
import { choice, h, said } from "./dom.js";
import { keepName, nameField } from "./fields.js";
import { dialog, field, tell } from "./frame.js";
import { duration } from "./times.js";

const MINUTE_MS = 60_000;
const TIMES = [
  ["5 minutes", 5 * MINUTE_MS],
  ["30 minutes", 30 * MINUTE_MS],
  ["4 hours", 240 * MINUTE_MS],
  ["until I release it", 0],
];
const WAITS = [
  ["do not wait", 0],
  ["wait up to 1 minute", MINUTE_MS],
  ["wait up to 10 minutes", 10 * MINUTE_MS],
];

/** Opens the dialog that acquires a lock. After the attempt, `done` is called. */
export function take(name, done) {
  const fields = [
    field("Lock", h("input", { name: "name", required: true, maxlength: 512, value: name, spellcheck: "false" })),
    nameField(),
    field("Reason", h("input", { name: "reason", maxlength: 512, placeholder: "maintenance until noon" })),
    field("Duration", choice("ttlMs", TIMES), "The lock expires after this time."),
    field(
      "Mode",
      choice("mode", [
        ["exclusive", "EXCLUSIVE"],
        ["shared", "SHARED"],
      ]),
    ),
    field("If the lock is held", choice("waitMs", WAITS), "Closing this dialog ends the wait."),
  ];
  dialog("Acquire a lock", fields, "Acquire", async (given, submission) => {
    keepName(given.owner);
    if (given.waitMs > 0) submission.progress(`Waiting for the lock, for up to ${duration(given.waitMs)}…`);
    const answer = await acquireOrCancel(given, submission).finally(done);
    if (answer.acquired) return tell(["You hold ", said(given.name), "."]);
    if (submission.closed.aborted) return tell(["You did not acquire ", said(given.name), "."]);
    submission.settle();
    throw refusal(`The lock was not acquired. ${whyNot(answer)}`);
  });
}

function whyNot({ outcome, holders, delayedUntilMs }) {
  if (outcome === "CANCELLED") return "No answer arrived, so the request was cancelled. You can submit it again.";
  if (outcome === "LOST") return "Your earlier submission got it, but that hold has already ended.";
  if (holders.length) return `It is ${outcome === "TIMED_OUT" ? "still " : ""}held by ${holders[0].owner || "someone"}.`;
  return Number(delayedUntilMs) ? "A lock delay is in effect." : "Others are waiting for it.";
}

/** Acquires a lock. If no response arrives, it cancels the request, so that no lock is held unnoticed. */
async function acquireOrCancel(wanted, { request, closed }) {
  try {
    const timeoutMs = Number(wanted.waitMs) + 15_000;
    return await ask("POST", "lock", { body: { ...wanted, request }, timeoutMs, signal: closed });
  } catch (problem) {
    if (!problem.mayBeDone && !["CANCELLED", "WITHDRAWN"].includes(problem.reason)) throw problem;
    return ask("POST", "cancel", { body: { request } }).catch(() => Promise.reject(problem));
  }
}
