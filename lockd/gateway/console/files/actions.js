// The dialogs that acquire, release and break a lock.

import { ask } from "./api.js";
import { h, said } from "./dom.js";
import { dialog, field, node, tell } from "./frame.js";
import { clock, plural } from "./times.js";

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
  dialog("Acquire a lock", fields, "Acquire", async (given, closed) => {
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

const REQUEST_LIFETIME_MS = 240_000;

/** Acquires a lock. If no response arrives, it cancels the request, so that no lock is held unnoticed. */
async function acquireOrCancel(wanted, closed) {
  const id = btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(16))));
  const request = { id, notAfterMs: Math.round(clock()) + REQUEST_LIFETIME_MS };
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
    " holds this lock. Release it only if the protected work has finished. The next waiter gets it immediately.",
  );
  dialog(["Release ", said(holder.name), "?"], text, "Release", async () => {
    const answer = await ask("POST", "unlock", { body: { token: holder.token, name: holder.name } });
    report(answer, holder, "was released");
    done();
  });
}

/** Opens the dialog that breaks a lock whose owner has crashed or hangs. */
export function breakHold(holder, done) {
  const others = plural(holder.names - 1, "other lock", "other locks");
  const more = holder.names > 1 ? ` The holder also loses ${others} acquired with this one.` : "";
  const fields = [
    h(
      "p",
      {},
      said(holder.owner || "Someone"),
      ` loses the lock immediately, but may still be running. Make sure that it has stopped first.${more}`,
    ),
    field("Reason", h("input", { name: "reason", required: true, maxlength: 512 }), "Recorded with your name."),
    nameField(),
  ];
  dialog(
    ["Break ", said(holder.name), "?"],
    fields,
    "Break the lock",
    async (given) => {
      localStorage.setItem(NAME, given.owner);
      const body = { token: holder.token, name: holder.name, force: true, ...given };
      report(await ask("POST", "unlock", { body }), holder, "was broken");
      done();
    },
    "danger",
  );
}

function report(answer, holder, what) {
  if (answer.released) tell([said(holder.name), ` ${what}.`]);
  else tell([said(holder.name), " was already released. Nothing was changed."], "failed");
}
