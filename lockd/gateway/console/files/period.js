// The period that a page describes. Its address has either `last`, such as 6h, or `from` and `until` in Unix ms.

import { refusal } from "./api.js";
import { byId, h } from "./dom.js";
import { fromAddress, setAddress } from "./forms.js";
import { node } from "./frame.js";

const HOUR_MS = 3_600_000;
export const LONGEST_MS = 31 * 24 * HOUR_MS;

const RECENT = new Map([
  ["15m", ["15 minutes", HOUR_MS / 4]],
  ["1h", ["hour", HOUR_MS]],
  ["6h", ["6 hours", 6 * HOUR_MS]],
  ["12h", ["12 hours", 12 * HOUR_MS]],
  ["24h", ["24 hours", 24 * HOUR_MS]],
  ["7d", ["7 days", 7 * 24 * HOUR_MS]],
  ["30d", ["30 days", 30 * 24 * HOUR_MS]],
]);

/** Formats a Unix time for a datetime-local input. */
const inputValue = (unixMs) =>
  new Date(unixMs - new Date(unixMs).getTimezoneOffset() * 60_000).toISOString().slice(0, 16);

const LATEST_MS = Date.UTC(9999, 0);

function mistakeIn(from, until) {
  if (from > Math.max(Date.now(), node?.unixMs ?? 0)) return "“From” must be in the past.";
  return from > 0 && until > from && until - from <= LONGEST_MS ? "" : "“Until” must be after “From”, by at most 31 days.";
}

/** Returns the period in the address, or null if the user has not chosen one. */
export function chosen() {
  const [from, until] = ["from", "until"].map((name) => Math.round(Number(fromAddress(name))));
  if (from > 0 && until > from && until < LATEST_MS) return { from, until };
  return RECENT.has(fromAddress("last")) ? { last: fromAddress("last") } : null;
}

/** Returns a period as parameters of an API call. Throws a Problem if it cannot be shown. */
export function queryOf({ last, from, until }) {
  if (last) return { durationMs: RECENT.get(last)[1] };
  if (mistakeIn(from, until)) throw refusal(mistakeIn(from, until));
  return { fromUnixMs: from, untilUnixMs: until };
}

/** Connects the page's period fields, and calls `changed` when the user picks another period. */
export function periodPicker(standard, changed) {
  const [choice, fromInput, untilInput] = ["period", "from", "until"].map(byId);
  const options = [...RECENT].map(([value, [text]]) => h("option", { value }, `Last ${text}`));
  choice.append(...options, h("option", { value: "" }, "Custom"));

  const automatic = h("option", { value: "automatic" }, "Fit to the records");
  let suggested = null;

  /** Returns the period as fields of an address, for links to other pages. */
  const fields = () => chosen() ?? suggested ?? { last: standard };

  function draw() {
    const { last = "", from, until } = fields();
    choice.value = suggested && !chosen() ? automatic.value : last;
    for (const input of [fromInput, untilInput]) input.parentElement.hidden = Boolean(choice.value);
    if (!last) [fromInput.value, untilInput.value] = [from, until].map(inputValue);
    byId("period-error").textContent = "";
  }

  function set({ last, from, until }) {
    setAddress({ last, from: Math.round(from), until: Math.round(until) });
    draw();
  }

  choice.onchange = () => {
    const length = RECENT.get(fields().last)?.[1];
    if (choice.value === automatic.value) set({});
    else if (choice.value) set({ last: choice.value });
    else if (length) set({ from: Date.now() - length, until: Date.now() });
    else set(fields());
    changed();
  };
  fromInput.onchange = untilInput.onchange = () => {
    const [from, until] = [fromInput, untilInput].map((input) => new Date(input.value).getTime());
    byId("period-error").textContent = mistakeIn(from, until);
    if (mistakeIn(from, until)) return;
    setAddress({ last: "", from, until });
    changed();
  };
  draw();
  return {
    fields,
    set,
    chosen,
    /** Sets the period that applies until the user chooses one, or null for the standard one. It stays out of the address. */
    suggest(period) {
      if (!period) automatic.remove();
      else if (!suggested) choice.prepend(automatic);
      suggested = period;
      draw();
    },
    query: () => queryOf(fields()),
  };
}
