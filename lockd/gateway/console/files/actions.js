// The dialogs that acquire, release, break and ask for a lock, and that set the size of a semaphore.

import { ask, requestId } from "./api.js";
import { h, said } from "./dom.js";
import { dialog, field, node, tell } from "./frame.js";
import { isFreeze, nameOf } from "./modes.js";
import { plural } from "./times.js";
import { STOP_MS, canStop, unlocker } from "./unlocking.js";

const NAME = "lockd.name";

/** Returns the name that others see as the lock's owner. */
const myName = () => node?.identity || (localStorage.getItem(NAME) ?? "");

const nameField = () =>
  field(
    "Your name",
    h("input", { name: "owner", required: true, maxlength: 256, value: myName(), autocomplete: "name" }),
    "Shown to other users.",
  );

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

const STOPS = [
  ["wait until it stops or its lease ends", STOP_MS.wholeLease],
  ["break the lock at once", STOP_MS.atOnce],
];

const IS_TOLD = " is told to stop. The next waiter gets the lock when it has stopped, or when its lease has ended.";

const usualStopMs = (holder) => (isFreeze(holder) ? STOP_MS.atOnce : STOP_MS.wholeLease);

const choice = (name, options) =>
  h(
    "select",
    { name },
    options.map(([text, value]) => h("option", { value }, text)),
  );

/** Opens the dialog that acquires a lock. After the attempt, `done` is called with the lock's name. */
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
  dialog("Acquire a lock", fields, "Acquire", async (given, { closed }) => {
    localStorage.setItem(NAME, given.owner);
    const answer = await acquireOrCancel(given, closed);
    if (answer.acquired) {
      tell(["You hold ", said(given.name), "."]);
    } else {
      const [holder] = answer.holders;
      const by = holder ? [" ", said(holder.owner || "someone"), " holds it."] : " Others are waiting for it.";
      tell(["Could not acquire ", said(given.name), ".", by], "failed");
    }
    done(given.name);
  });
}

/** Acquires a lock. If no response arrives, it cancels the request, so that no lock is held unnoticed. */
async function acquireOrCancel(wanted, closed) {
  const request = requestId();
  try {
    const timeoutMs = Number(wanted.waitMs) + 15_000;
    return await ask("POST", "lock", { body: { ...wanted, request }, timeoutMs, signal: closed });
  } catch (problem) {
    if (problem.status === 0 || problem.status === 504) ask("POST", "cancel", { body: { request } }).catch(() => {});
    throw problem;
  }
}

/** Opens the dialog that releases a lock, as its owner would. */
export function release(holder, done) {
  const text = h(
    "p",
    {},
    said(holder.owner || "Someone"),
    holder.tree ? " holds every name that begins with this prefix." : " holds this lock.",
    canStop(holder)
      ? [" It", IS_TOLD]
      : " Release it only if the protected work has finished. The next waiter gets it immediately.",
  );
  const hint = h("p", { class: "hint" }, "This counts as a normal release. If the holder has failed, break the lock.");
  const unlock = unlocker(holder, "released", done);
  const act = () => unlock({ stopMs: usualStopMs(holder), owner: myName() });
  dialog(["Release ", nameOf(holder), "?"], [text, hint], "Release", act);
}

/** Opens the dialog that breaks a lock whose owner has crashed or hangs. */
export function breakHold(holder, done) {
  const others = plural(holder.names - 1, "other lock", "other locks");
  const more = holder.names > 1 ? ` The holder also loses ${others} acquired with this one.` : "";
  const effect = canStop(holder)
    ? IS_TOLD
    : " loses the lock immediately, but may still be running. Make sure that it has stopped first.";
  const unlock = unlocker(holder, "broken", done);
  const fields = [
    h("p", {}, said(holder.owner || "Someone"), effect, more),
    canStop(holder) &&
      field(
        "If the holder is still working",
        choice("stopMs", STOPS),
        "If it loses the lock before it has stopped, its work may overlap the next holder's.",
      ),
    field("Reason", h("input", { name: "reason", required: true, maxlength: 512 }), "Recorded with your name."),
    nameField(),
  ];
  dialog(
    ["Break ", nameOf(holder), "?"],
    fields,
    "Break the lock",
    async (given) => {
      localStorage.setItem(NAME, given.owner);
      await unlock({ ...given, force: true, stopMs: Number(given.stopMs ?? usualStopMs(holder)) });
    },
    "danger",
  );
}

/** Opens the dialog that asks a holder to release its lock. */
export function askFor(holder, done) {
  const fields = [
    h("p", {}, said(holder.owner || "The holder"), " is told that you need the lock, and is free to ignore that."),
    field("Reason", h("input", { name: "reason", required: true, maxlength: 512, placeholder: "deploy at 14:00" })),
    nameField(),
  ];
  dialog(["Ask for ", nameOf(holder)], fields, "Ask", async (given) => {
    localStorage.setItem(NAME, given.owner);
    const { outcome, asked } = await ask("POST", "ask", { body: { token: holder.token, ...given } });
    if (outcome !== "ASKED") tell([nameOf(holder), " was already released. Nothing was changed."], "failed");
    else if (asked.by === given.owner && asked.reason === given.reason) tell("The holder has been asked.");
    else tell(["The holder was already asked by ", said(asked.by || "someone"), ". That request stands."], "failed");
    done();
  });
}

const SIZE_MAX = 4096;

/** Opens the dialog that sets or removes the size of a semaphore. */
export function setSize(name, size, done) {
  const fields = [
    field("Semaphore", h("input", { name: "name", required: true, maxlength: 512, value: name, spellcheck: "false" })),
    field(
      "Slots",
      h("input", { name: "size", type: "number", required: true, min: 0, max: SIZE_MAX, value: size || "" }),
      "Holders keep their slots if you lower the size. 0 removes the size.",
    ),
  ];
  dialog("Set the size of a semaphore", fields, "Set the size", async (given) => {
    const size = Number(given.size);
    await ask("POST", "sizes", { body: { name: given.name, size, request: requestId() } });
    tell([said(given.name), size ? ` now has ${plural(size, "slot", "slots")}.` : " no longer has a size."]);
    done();
  });
}
