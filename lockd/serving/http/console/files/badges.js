// The badges that show a state. Every page takes them from here, so that a state has the same colour everywhere.

import { h } from "./dom.js";
import { count } from "./times.js";

const TONES = {
  good: ["succeeded", "done", "up"],
  active: ["running", "frozen"],
  waits: ["waiting", "retrying", "paused", "stopping", "asked", "asked to release", "nearly used up", "behind", "warn"],
  bad: ["failed", "missed", "overdue", "told to stop", "used up", "blocked", "unreachable", "ignored", "error"],
};

/** Returns the CSS class that gives a state its colour, or "" if the state is neutral. */
export const toneOf = (state) => Object.keys(TONES).find((tone) => TONES[tone].includes(state)) ?? "";

/** Returns a badge in the colour of a state. */
export const badge = (state, text = state) => h("span", { class: `badge ${toneOf(state)}` }, text);

/** Returns an item of a page's summary, such as "2 failed". It has the colour of its state unless the number is 0. */
export const tally = (number, state) => h("span", { class: number > 0 && toneOf(state) }, `${count(number)} ${state}`);
