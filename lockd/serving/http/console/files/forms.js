// Keeps a search form in the page's address, and turns the pages of a list.

import { byId } from "./dom.js";
import { count } from "./times.js";

const TYPING_MS = 200;

/** Changes fields in the page's address without loading it again. A field without a value is removed. */
export function setAddress(fields) {
  const query = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(fields)) {
    if (value) query.set(name, value);
    else query.delete(name);
  }
  history.replaceState(null, "", query.size ? `?${query}` : location.pathname);
}

export const fromAddress = (name) => new URLSearchParams(location.search).get(name) ?? "";

/** Fills a form's named fields from the address, and writes them back and calls `changed` whenever they change.
 *  Returns a function that reads the fields.
 */
export function searchForm(form, changed, pauseMs = TYPING_MS) {
  const inputs = [...form.elements].filter((input) => input.name);
  const valueOf = (input) => (input.type === "checkbox" && !input.checked ? "" : input.value);
  const read = () => Object.fromEntries(inputs.map((input) => [input.name, valueOf(input)]));
  for (const input of inputs) {
    const given = fromAddress(input.name);
    if (input.type === "checkbox") input.checked = Boolean(given);
    else if (!input.options || [...input.options].some((option) => option.value === given)) input.value = given;
  }
  let typing = 0;
  form.onsubmit = (event) => {
    event?.preventDefault();
    clearTimeout(typing);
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
  const cursors = [first]; // The start of each page up to the current one.
  const turn = (change) => () => {
    change();
    part("next").onclick = null; // Its cursor belongs to the page that was left.
    turned();
  };
  const restart = turn(() => cursors.splice(1));
  part("first").onclick = restart;
  part("previous").onclick = turn(() => cursors.length > 1 && cursors.pop());
  return {
    restart,
    cursor: () => cursors.at(-1),
    show(next, pages = 0) {
      part("pages").hidden = cursors.length === 1 && next === first;
      part("page").textContent = `Page ${count(cursors.length)}${pages >= cursors.length ? ` of ${count(pages)}` : ""}`;
      part("first").disabled = part("previous").disabled = cursors.length === 1;
      part("next").disabled = next === first;
      part("next").onclick = next === cursors.at(-1) ? null : turn(() => cursors.push(next));
    },
  };
}
