// Displays what a command has printed as a terminal would, but without colours, and only ever as text.

import { INVISIBLE, h, markInvisible } from "./dom.js";

const INVISIBLE_IN_OUTPUT = new RegExp(`(?![\n\t])${INVISIBLE.source}`, "u");

const ERASE_LINE = /\r\x1b\[0?K|\x1b\[2K/;

// These sequences set colours, move the cursor, name a window or a link, or select a character set.
const ESCAPES = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[()][0-B])/g;

/** Returns what remains of a line after its carriage returns and backspaces, with which progress bars redraw it. */
function finalText(line) {
  const cells = [];
  let column = 0;
  for (const character of line.split(ERASE_LINE).at(-1).replace(ESCAPES, "")) {
    if (character === "\r") column = 0;
    else if (character === "\b") column = Math.max(0, column - 1);
    else {
      cells[column] = character;
      column += 1;
    }
  }
  return cells.join("");
}

/** Returns an element for a command's output. Line breaks and tabs are kept. */
export function printed(text) {
  const lines = text.trimEnd().split("\n").map(finalText);
  return h("bdi", { class: "said" }, markInvisible(lines.join("\n"), INVISIBLE_IN_OUTPUT));
}

/** Returns an element for a message. Output that it quotes cannot overwrite the words before it. */
export const reported = (message) => printed(message.replace(ESCAPES, "").replace(/[\r\b]+\n?/g, "\n"));
