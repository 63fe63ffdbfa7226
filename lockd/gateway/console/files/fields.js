// The fields that several dialogs share.

import { h } from "./dom.js";
import { field, node } from "./frame.js";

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
