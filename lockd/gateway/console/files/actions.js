// The dialogs that release, break and ask for a lock, and that set the size of a semaphore.

import { ask } from "./api.js";
import { h, said } from "./dom.js";
import { keepName, nameField, reasonField } from "./fields.js";
import { dialog, field, may, tell } from "./frame.js";
import { isFreeze, nameOf } from "./modes.js";
import { actor } from "./spans.js";
import { plural } from "./times.js";
import { STOP_MS, canStop, stopField, unlock } from "./unlocking.js";

const IS_TOLD = " is told to stop. The next waiter gets the lock when it has stopped, or when its lease has ended.";
const STARTS_AGAIN = "After a break, another host starts this run again. To prevent that, cancel the run instead.";

/** Opens the dialog that releases a lock, as its owner would. It is not for a holder that could be told to stop. */
export function release(holder, done) {
  const text = h(
    "p",
    {},
    said(holder.owner || "Someone"),
    holder.tree ? " holds every name that begins with this prefix." : " holds this lock.",
    " Release it only if the protected work has finished. The next waiter gets it immediately.",
  );
  const hint = h("p", { class: "hint" }, "This counts as a normal release. If the holder has failed, break the lock.");
  const act = (_given, { request }) => unlock(holder, { request }, "released", done);
  dialog(["Release ", nameOf(holder), "?"], [text, hint], "Release", act);
}

/** Opens the dialog that breaks a lock whose owner has crashed or hangs. */
export function breakHold(holder, done) {
  const others = plural(holder.names - 1, "other lock", "other locks");
  const more = holder.names > 1 ? ` The holder also loses ${others} acquired with this one.` : "";
  const effect = canStop(holder)
    ? IS_TOLD
    : " loses the lock immediately, but may still be running. Make sure that it has stopped first.";
  const force = may("ADMIN"); // Others can only tell a holder of their own identity to stop.
  const fields = [
    h("p", {}, said(holder.owner || "Someone"), effect, more),
    holder.key && h("p", {}, STARTS_AGAIN),
    canStop(holder) && force && stopField(),
    reasonField(),
    nameField(),
  ];
  dialog(
    ["Break ", nameOf(holder), "?"],
    fields,
    "Break the lock",
    async (given, { request }) => {
      keepName(given.owner);
      const stopMs = Number(given.stopMs ?? (isFreeze(holder) ? STOP_MS.atOnce : STOP_MS.wholeLease));
      await unlock(holder, { ...given, force, stopMs, request }, "broken", done);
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
    keepName(given.owner);
    const { outcome, asked } = await ask("POST", "ask", { body: { token: holder.token, ...given } });
    if (outcome !== "ASKED") tell([nameOf(holder), " was already released. Nothing was changed."], "failed");
    else if (asked.by === given.owner && asked.reason === given.reason) tell("The holder has been asked.");
    else tell(["The holder was already asked by ", actor(asked), ". That request stands."], "failed");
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
  dialog("Set the size of a semaphore", fields, "Set the size", async (given, { request }) => {
    const size = Number(given.size);
    await ask("POST", "sizes", { body: { name: given.name, size, request } });
    tell([said(given.name), size ? ` now has ${plural(size, "slot", "slots")}.` : " no longer has a size."]);
    done();
  });
}
