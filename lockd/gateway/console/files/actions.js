// The dialogs that acquire, release and break a lock.

import { ask } from "./api.js";
import { h, said } from "./dom.js";
import { dialog, field, node, tell } from "./frame.js";
import { clock } from "./times.js";

const NAME = "lockd.name";

/** Returns the name that others see as the lock's owner. */
const myName = () => node?.identity || (localStorage.getItem(NAME) ?? "");

const nameField = () =>
  field(
    "Your name",
    h("input", { name: "owner", required: true, maxlength: 256, value: myName(), autocomplete: "name" }),
    "Others see who did it.",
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
    field("Why", h("input", { name: "reason", maxlength: 512, placeholder: "maintenance until noon" })),
    field("For", choice("ttlMs", TIMES), "It is free again after that time."),
    field(
      "Others may",
      choice("mode", [
        ["not hold it", "EXCLUSIVE"],
        ["share it", "SHARED"],
      ]),
    ),
    field("If it is taken", choice("waitMs", WAITS), "You wait in line as long as this window is open."),
  ];
  dialog("Take a lock", fields, "Take it", async (given, closed) => {
    localStorage.setItem(NAME, given.owner);
    const answer = await acquireOrCancel(given, closed);
    if (answer.acquired) {
      tell(["You hold ", said(given.name), "."]);
    } else {
      const [holder] = answer.holders;
      const by = holder ? [" ", said(holder.owner || "somebody"), " holds it."] : " Others wait for it.";
      tell(["You did not get ", said(given.name), ".", by], "failed");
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
    const silenceMs = Number(wanted.waitMs) + 15_000;
    return await ask("POST", "lock", { body: { ...wanted, request }, silenceMs, signal: closed });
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
    said(holder.owner || "Somebody"),
    " holds this lock. Release it if the work that it protects is over. The next in line gets it at once.",
  );
  dialog(["Release ", said(holder.name), "?"], text, "Release", async () => {
    const answer = await ask("POST", "unlock", { body: { token: holder.token, name: holder.name } });
    report(answer, holder, "is released");
    done();
  });
}

/** Opens the dialog that breaks a lock whose owner has crashed or hangs. */
export function breakHold(holder, done) {
  const more =
    holder.names > 1 ? ` Its holder loses the ${holder.names - 1} other locks that it took with it, too.` : "";
  const fields = [
    h(
      "p",
      {},
      said(holder.owner || "Somebody"),
      ` loses the lock at once, and may still be at work. First make sure that it is not, or stop it.${more}`,
    ),
    field("Why", h("input", { name: "reason", required: true, maxlength: 512 }), "It is recorded, with your name."),
    nameField(),
  ];
  dialog(
    ["Break ", said(holder.name), "?"],
    fields,
    "Break the lock",
    async (given) => {
      localStorage.setItem(NAME, given.owner);
      const body = { token: holder.token, name: holder.name, force: true, ...given };
      report(await ask("POST", "unlock", { body }), holder, "is broken");
      done();
    },
    "danger",
  );
}

function report(answer, holder, what) {
  if (answer.released) tell([said(holder.name), ` ${what}.`]);
  else tell([said(holder.name), " had been released already. Nothing was changed."], "failed");
}
