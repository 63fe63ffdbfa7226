// Reads, checks and submits forms, keeps a search form in the page's address, and turns the pages of a list.

import { Problem, refusal, requestId } from "./api.js";
import { INVISIBLE, byId, codePoint, h } from "./dom.js";
import { count } from "./times.js";

const TYPING_MS = 200;
const UNSEEN = `(?:\\s|${INVISIBLE.source})+`;
const EDGES = new RegExp(`^${UNSEEN}|${UNSEEN}$`, "gu");

/** Removes the spaces and invisible characters that pasted text often has at its ends. */
export const trimmed = (text) => text.replace(EDGES, "");

/** Returns whether the user has typed into a field. What the page has filled in, such as a lock's name, is exact. */
const isTyped = (input) => !input.options && input.type !== "password" && input.value !== input.defaultValue;

function valueOf(input) {
  if (input.type === "checkbox" && !input.checked) return "";
  if (input.type === "number" && input.value) return String(input.valueAsNumber);
  return isTyped(input) ? trimmed(input.value) : input.value;
}

const namedInputs = (form) => [...form.elements].filter((input) => input.name);

/** Returns a field's label in quotes, or null. This also works in a closed dialog, where `labels` is empty. */
function labelOf(input) {
  const label = input.closest(".field")?.querySelector("label");
  return label && `“${label.textContent.trim()}”`;
}

/** Says what is wrong with a field, or returns "". A field with a pattern describes it in its title. */
function mistakeIn(input) {
  if (!input.willValidate || input.options) return "";
  const value = valueOf(input);
  const { validity } = Object.assign(input.cloneNode(), { value });
  const unseen = input.nodeName === "INPUT" && isTyped(input) && value.match(INVISIBLE);
  if (unseen) return `${labelOf(input)} contains the invisible character ${codePoint(unseen[0])}. Type it again.`;
  if (value.length > input.dataset.most) return `${labelOf(input)} has more than ${count(input.dataset.most)} characters.`;
  if (validity.valid && !input.validity.badInput) return "";
  if (input.type === "number") {
    return `${labelOf(input)} must be a whole number from ${count(input.min)} to ${count(input.max)}.`;
  }
  if (validity.valueMissing) return `${labelOf(input)} is required.`;
  const usual = input.type === "email" ? "an email address" : "a whole number";
  return `${labelOf(input)} must be ${input.title || usual}.`;
}

// The API's errors begin with the name of a field, or have it in snake case.
const FIELD_NAME = /^(?:[a-z]+\.)?([a-z_]+)(?:\[\d+\])?(?= )|(?<=^|[ `])([a-z]+(?:_[a-z]+)+)(?=$|[ `,.;:])/g;

/** Returns a problem as a sentence, with the labels of the page's fields in place of the API's names for them. */
export function inWords({ message }, form = document) {
  const inputs = [...form.querySelectorAll("[name]")].filter(labelOf);
  const text = message.replace(FIELD_NAME, (found, first, later) => {
    const name = (first ?? later).replace(/_(.)/g, (_, letter) => letter.toUpperCase());
    const input = inputs.find((each) => (each.dataset.field ?? each.name) === name);
    return input ? labelOf(input) : found;
  });
  return `${text.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase())}${/[.?]$/.test(text) ? "" : "."}`;
}

const UNKNOWN = "It is not known whether the request took effect. Submit it again to find out: it is not done twice.";
const LOOK = "Close this form, and see on the page what was done.";
const AFTER_UNKNOWN = {
  ID_REUSED: `Your earlier submission did arrive, with other values. Nothing more was done. ${LOOK}`,
  TOO_OLD: `It is too late to find out whether your earlier submission took effect. ${LOOK}`,
};

/** Returns a function that checks a form and passes its values to `act`. It resolves to an error's text, or to "".
 *
 *  `act` also gets the submission. Its `request` (for lockd) and `id` (for the services) stay the same for as long as
 *  an attempt may have taken effect, so the form can be submitted again. `isRepeat` says that there was such an attempt.
 *  `act` calls `settle()` if it has learned that none has had an effect, but the form stays open.
 */
export function submitter(form, act) {
  let request = null; // The ID of an attempt whose outcome is not known.
  const settle = () => (request = null);
  return async (more) => {
    const isRepeat = Boolean(request);
    request ??= requestId();
    try {
      const wrong = namedInputs(form).find(mistakeIn);
      wrong?.focus();
      if (wrong) throw refusal(mistakeIn(wrong));
      const values = Object.fromEntries(namedInputs(form).map((input) => [input.name, valueOf(input)]));
      await act(values, { ...more, request, id: request.id, isRepeat, settle });
      return "";
    } catch (problem) {
      if (!(problem instanceof Problem)) throw problem;
      if (!isRepeat && !problem.mayBeDone) settle();
      const hasCause = !problem.status || problem.reason === "OUTAGE";
      if (problem.mayBeDone) return `${hasCause ? inWords(problem) : "The server gave no result."} ${UNKNOWN}`;
      if (!request) return inWords(problem, form);
      return AFTER_UNKNOWN[problem.reason] ?? `${inWords(problem, form)} Your earlier submission may have taken effect.`;
    }
  };
}

/** Changes fields in the page's address without loading it again. A field without a value is removed. */
export function setAddress(fields) {
  const query = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(fields)) {
    if (value) query.set(name, value);
    else query.delete(name);
  }
  history.replaceState(history.state, "", query.size ? `?${query}` : location.pathname);
}

export const fromAddress = (name) => new URLSearchParams(location.search).get(name) ?? "";

/** Fills a form's named fields from the address, and writes them back and calls `changed` whenever they change.
 *  Returns a function that reads the fields. While one has a mistake, its message replaces what follows the form.
 */
export function searchForm(form, changed, pauseMs = TYPING_MS) {
  const inputs = namedInputs(form);
  const read = () => Object.fromEntries(inputs.map((input) => [input.name, mistakeIn(input) ? "" : valueOf(input)]));
  for (const input of inputs) {
    const given = fromAddress(input.name);
    if (input.type === "checkbox") input.checked = Boolean(given);
    else if (!input.options) input.defaultValue = given;
    else if ([...input.options].some((option) => option.value === given)) input.value = given;
  }
  const wrong = h("p", { class: "wrong mistake", "aria-live": "polite" });
  const check = () => (wrong.textContent = inputs.map(mistakeIn).find(Boolean) ?? "");
  form.after(wrong);
  form.noValidate = true;
  check();
  let typing = 0;
  form.onsubmit = (event) => {
    event?.preventDefault();
    clearTimeout(typing);
    check();
    setAddress(read());
    changed();
  };
  form.oninput = (event) => {
    if (!event.target.name) return;
    clearTimeout(typing);
    typing = setTimeout(form.onsubmit, pauseMs);
  };
  return read;
}

/** Connects the buttons below a list. `first` is the cursor of the first page, which also means "no next page".
 *  A second list on a page needs a `prefix` for the IDs of its buttons.
 */
export function pager(turned, first = "", prefix = "") {
  const part = (id) => byId(prefix + id);
  // The start of each page up to the current one. The browser's history keeps them for its Back button.
  const cursors = history.state?.[`${prefix}cursors`] ?? [first];
  const turn = (change) => () => {
    change();
    history.replaceState({ ...history.state, [`${prefix}cursors`]: cursors }, "");
    part("next").onclick = null; // Its cursor belongs to the page that was left.
    turned();
  };
  const restart = turn(() => cursors.splice(1));
  part("first").onclick = restart;
  part("previous").onclick = turn(() => cursors.length > 1 && cursors.pop());
  return {
    restart,
    cursor: () => cursors.at(-1),
    /** Updates the buttons. If the last page has become empty, it turns back. */
    show(next, { pages = 0, isEmpty = false } = {}) {
      if (isEmpty && next === first && cursors.length > 1) return part("previous").onclick();
      part("pages").hidden = cursors.length === 1 && next === first;
      part("page").textContent = `Page ${count(cursors.length)}${pages >= cursors.length ? ` of ${count(pages)}` : ""}`;
      part("first").disabled = part("previous").disabled = cursors.length === 1;
      part("next").disabled = next === first;
      part("next").onclick = next === cursors.at(-1) ? null : turn(() => cursors.push(next));
    },
  };
}
