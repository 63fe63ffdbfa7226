// The parts that the handover and event pages share: state badges, progress bars and paginated lists.

import { byId, h, said } from "./dom.js";
import { count, duration, wallMoment } from "./times.js";

const WORDS = {
  QUEUED: ["queued", ""],
  SUBMITTED: ["queued", ""],
  RUNNING: ["running", ""],
  WAITING: ["waiting", "waits"],
  RETRYING: ["retrying", "waits"],
  SUCCEEDED: ["succeeded", "good"],
  COMPLETE: ["succeeded", "good"],
  FAILED: ["failed", "bad"],
  CANCELLED: ["cancelled", ""],
};

/** Returns a badge with the display name of a job state. */
export function badge(state) {
  const [word, kind] = WORDS[state] ?? [state.toLowerCase(), ""];
  return h("span", { class: `badge ${kind}` }, word);
}

export const hasEnded = (state) => ["SUCCEEDED", "COMPLETE", "FAILED", "CANCELLED"].includes(state);

/** Returns a summary of the number of jobs in each state, in the order of WORDS. */
export function counts(jobs) {
  const states = Object.keys(WORDS).filter((state) => Number(jobs?.[state]));
  return states.length
    ? states.map((state) => h("span", {}, `${count(jobs[state])} ${WORDS[state][0]}`))
    : h("span", {}, "No jobs");
}

/** Lists the lock owners that a job is waiting for. On the handover pages, other handovers become links. */
export const waitsFor = (owners) =>
  owners.map((owner, index) => {
    const [kind, token] = [owner.slice(0, 9), owner.slice(9)];
    const link = kind === "handover:" && byId("handover-page");
    const who = link ? h("a", { href: `handover?${new URLSearchParams({ token })}` }, said(owner)) : said(owner);
    return [index ? ", " : "", who];
  });

export function progress(job) {
  const { progressComplete: done, progressTotal: all } = job;
  if (!all) return null;
  return h("meter", { min: 0, max: all, value: done, "aria-label": "Progress" }, `${done} of ${all}`);
}

export const ago = (ms) => h("span", { title: wallMoment(ms) }, `${duration(Date.now() - Number(ms))} ago`);

export const facts = (pairs) =>
  pairs.filter(([, value]) => value).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]);

/** Sets up a paginated list with a search form, and returns [load, show, begin].
 *
 *  The `load` argument receives the search fields and a page token, and returns the rows and the next page's token.
 *  Pass the first two results to live(), and pass the refresh function that live() returns to `begin`.
 */
export function paged(load, line, nothing) {
  const search = byId("search");
  const pages = [""];
  const wanted = () =>
    Object.fromEntries(Object.entries(Object.fromEntries(new FormData(search))).filter(([, value]) => value));
  for (const [name, value] of new URLSearchParams(location.search)) {
    if (search.elements[name]) search.elements[name].value = value;
  }

  function shown({ rows, next }, put) {
    put(byId("rows"), rows.map(line));
    byId("table").hidden = !rows.length;
    byId("none").hidden = rows.length > 0;
    byId("none").textContent = Object.keys(wanted()).length ? "No results match this search." : nothing;
    byId("pages").hidden = pages.length === 1 && !next;
    byId("page").textContent = `Page ${count(pages.length)}`;
    byId("first").disabled = byId("previous").disabled = pages.length === 1;
    byId("next").disabled = !next;
    byId("next").onclick = () => turn(() => pages.push(next));
  }

  let refresh = () => {};
  function turn(change) {
    change();
    refresh();
  }
  function searched() {
    const fields = new URLSearchParams(wanted());
    history.replaceState(null, "", fields.size ? `?${fields}` : location.pathname);
    turn(() => pages.splice(1));
  }
  let typed = 0;
  search.oninput = () => {
    clearTimeout(typed);
    typed = setTimeout(searched, 200);
  };
  search.onsubmit = (event) => {
    event.preventDefault();
    searched();
  };
  byId("previous").onclick = () => turn(() => pages.pop());
  byId("first").onclick = () => turn(() => pages.splice(1));
  return [() => load(wanted(), pages.at(-1)), shown, (again) => (refresh = again)];
}
