// The fields that several dialogs share.

import { choice, h } from "./dom.js";
import { field, node } from "./frame.js";
import { STOP_MS } from "./unlocking.js";

const NAME = "lockd.name";

export const keepName = (name) => localStorage.setItem(NAME, name);

/** Returns the name that others see as the lock's owner. */
const myName = () => node?.identity || (localStorage.getItem(NAME) ?? "");

export const nameField = () =>
  field(
    "Your name",
    h("input", { name: "owner", required: true, maxlength: 256, value: myName(), autocomplete: "name" }),
    "Shown to other users.",
  );

export const reasonField = (hint = "Recorded with your name.") =>
  field("Reason", h("input", { name: "reason", required: true, maxlength: 512 }), hint);

const STOPS = [
  ["wait until it stops or its lease ends", STOP_MS.wholeLease],
  ["break the lock at once", STOP_MS.atOnce],
];

export const stopField = () =>
  field(
    "If the holder is still working",
    choice("stopMs", STOPS),
    "If it loses the lock before it has stopped, its work may overlap the next holder's.",
  );
