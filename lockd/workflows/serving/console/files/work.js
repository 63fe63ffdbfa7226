// The parts that the handover and event pages share: state badges, steps, reports, actions and paginated lists.

import { Problem, ask } from "./api.js";
import { badge, tally, toneOf } from "./badges.js";
import { byId, cell, gaugeOf, h, joined, put, said, showItems, showTable, tableRow } from "./dom.js";
import { pager, searchForm } from "./forms.js";
import { button, dialog, live, may, node, tell } from "./frame.js";
import { pageUrl } from "./links.js";
import { reported } from "./terminal.js";
import { duration, preciseDuration, wallMoment } from "./times.js";

const WORDS = {
  QUEUED: "queued",
  SUBMITTED: "queued",
  RUNNING: "running",
  WAITING: "waiting",
  RETRYING: "retrying",
  SUCCEEDED: "succeeded",
  COMPLETE: "succeeded",
  FAILED: "failed",
  CANCELLED: "cancelled",
};

/** Returns a badge with the display name of a job state. */
export const stateBadge = (state) => badge(WORDS[state] ?? state.toLowerCase());

/** Names an event's job by its genome and its process. */
export const jobName = (job) => [job.event?.genome, job.process].filter(Boolean).join(" · ");

export const hasEnded = (state) => ["SUCCEEDED", "COMPLETE", "FAILED", "CANCELLED"].includes(state);

/** Returns the number of jobs in each state, in the order of WORDS. It is empty for a token with prefixes. */
function counts(jobs) {
  const states = Object.keys(WORDS).filter((state) => Number(jobs?.[state]));
  return states.map((state) => tally(jobs[state], WORDS[state]));
}

/** Returns a link to a lock's page in lockd's own console, or just the name if that console's address is unknown. */
function lockLink(name) {
  return node.lockdConsole
    ? h("a", { href: node.lockdConsole + pageUrl("lock", { name }), class: "name" }, said(name))
    : said(name);
}

/** Returns the locks that a job is waiting for and who is in its way, or null if it is not waiting. */
export function waitsFor({ waitsFor: owners, waitsForLocks: locks }, showOwner = said) {
  if (!owners.length && !locks.length) return null;
  const blocked = locks.length > 0 && owners.length > 0 && ", blocked by ";
  return ["Waiting for ", joined(locks.map(lockLink)), blocked, joined(owners.map((owner) => showOwner(owner)))];
}

/** Returns the first lines of a message for a row of a list, with short URIs. The job's own page has all of it. */
export const excerpt = (message) =>
  message && h("div", { class: "excerpt" }, reported(message.replace(/\b(mysql|sqlite):\/\/\S*\/(?=\w)/g, "…/")));

/** Returns a link to a page of the other service, or only its text if no web address is known. */
export const linkIfKnown = (url, text) => (/^https?:\/\//.test(url) ? h("a", { href: url }, text) : text);

/** Returns the reason why a job cannot be retried, which takes the place of the button. */
export const cannotRetry = (reason) =>
  Boolean(reason) && h("p", { class: "no-retry" }, h("strong", {}, "It cannot be retried: "), reported(reason));

export function progress(job) {
  const { progressComplete: done, progressTotal: all } = job;
  if (!all) return null;
  return h("meter", { min: 0, max: all, value: done, "aria-label": "Progress" }, `${done} of ${all}`);
}

export const ago = (ms) => h("span", { title: wallMoment(ms) }, `${duration(Date.now() - Number(ms))} ago`);

/** Returns how long a job took, or has taken so far. The times are Unix times, or "0" if they are unknown. */
export function took({ state, createdMs }, endedMs) {
  if (!Number(createdMs) || (hasEnded(state) && !Number(endedMs))) return null;
  return Number(endedMs) ? preciseDuration(Math.max(0, endedMs - createdMs)) : duration(Date.now() - createdMs);
}

/** Says when a job was submitted and, once it has ended, how long it took. */
export function submitted(job, endedMs) {
  if (!Number(job.createdMs)) return "by another program";
  return [ago(job.createdMs), endedMs > 0 && h("small", {}, `took ${took(job, endedMs)}`)];
}

/** Returns the step that a job is at or has stopped at. It is undefined before the first one and after the last. */
export const currentStep = ({ steps }) => steps.find((step) => !step.done && Number(step.beganMs));

/** Fills the table of a job's steps. Each has a bar that shows when it ran, relative to the others. */
function showSteps(job, endedMs) {
  const end = (step) => Number(step.endedMs) || Number(endedMs) || Date.now();
  const timed = job.steps.filter((step) => Number(step.beganMs));
  const first = Math.min(...timed.map((step) => Number(step.beganMs)));
  const percent = (ms) => `${(100 * Math.max(0, ms)) / Math.max(1, Math.max(...timed.map(end)) - first)}%`;
  function line(step) {
    const isCurrent = step === currentStep(job);
    const state = step.done
      ? badge(step.skipped ? "skipped" : "done")
      : isCurrent
        ? stateBadge(job.state)
        : h("span", { class: "faint" }, "not started");
    const tone = isCurrent ? toneOf(WORDS[job.state]) : "";
    const began = Number(step.beganMs);
    const bar = { x: began && percent(began - first), width: began && percent(end(step) - began) };
    return tableRow({ key: step.name }, step.name, [
      cell("State", state),
      cell("Duration", began > 0 && preciseDuration(Math.max(0, end(step) - began))),
      h("td", {}, began > 0 && gaugeOf(bar, tone)),
    ]);
  }
  showItems("steps", job.steps.map(line));
}

function report({ id, level, message, timeMs }) {
  const word = level.toLowerCase();
  return h(
    "tr",
    { key: id },
    h("th", { scope: "row", class: "moment" }, wallMoment(timeMs)),
    h("td", {}, toneOf(word) && badge(word), " ", reported(message)),
  );
}

const TITLE = document.title;

/** Fills the parts that the pages of all jobs have. */
export function showJob(name, job, endedMs, reports) {
  document.title = `${name} · ${TITLE}`;
  put(byId("name"), said(name));
  showSteps(job, endedMs);
  showItems("reports", reports.toReversed().map(report));
}

/** Resolves to the result of a call, or to null if its subject does not exist. */
export const unlessMissing = (call) =>
  call.catch((problem) => (problem.reason === "NOT_FOUND" ? null : Promise.reject(problem)));

/** Keeps the page of one job up to date until the job is gone, and returns a function that reloads it. */
export function jobPage(load, show) {
  function showUnlessGone(found) {
    byId("job").hidden = !found;
    byId("gone").hidden = Boolean(found);
    if (found) show(found);
  }
  return live(() => unlessMissing(load()), showUnlessGone, 1000);
}

/** Submits a new job. A refusal such as "comment: is missing" loses its colon, so that it reads well with a label. */
export async function submitJob(path, body, timeoutMs) {
  try {
    return await ask("POST", path, { body, timeoutMs });
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    problem.message = problem.message
      .replace(/^event\.(.+?): /, "The additional field “$1” ")
      .replace(/^(\w+): (?:it )?(?=(?:is|has|must|contains|begins|names) )/, "$1 ");
    throw problem;
  }
}

const NOTICE = "lockd.notice"; // The key of a notice for the list to show once it has opened.
const SEARCH = `lockd.search ${new URL(".", location).pathname}`; // The key of the list's latest query string.

const ACTIONS = {
  async Retry({ path, name, done, body }, { id }) {
    await ask("POST", `${path}/retry`, { body: { ...body, requestId: id } });
    tell([said(name), " was queued again."]);
    done();
  },
  async Cancel({ path, name, done }) {
    await ask("POST", `${path}/cancel`, { body: {} });
    tell([said(name), " is being cancelled."]);
    done();
  },
  async Delete({ path, name }) {
    const deleted = await unlessMissing(ask("DELETE", path));
    sessionStorage.setItem(NOTICE, `${name} ${deleted ? "was" : "had already been"} deleted. ${deleted?.message ?? ""}`);
    location.replace(`./${sessionStorage.getItem(SEARCH) ?? ""}`);
  },
};

/** Returns a button that retries, cancels or deletes the job at an API path, after a dialog that explains `effect`. */
export function action(verb, subject, effect) {
  const kind = verb === "Retry" ? "main" : "danger";
  // Every dialog has a Cancel button that closes it, so the one that cancels the job needs another text.
  const confirm = verb === "Cancel" ? "Stop it" : verb;
  const act = (_, submission) => ACTIONS[verb](subject, submission);
  const open = () => dialog([`${verb} `, said(subject.name), "?"], h("p", {}, effect), confirm, act, kind);
  return button(`${verb}…`, open, kind);
}

/** Keeps a paginated list with a search form up to date, and returns a function that reloads it.
 *
 *  `load` receives the search fields and a page token, and returns the rows, the next page's token and why any
 *  rows are missing. `line` turns a row into an element, and `nothing` is the text for an empty list. `options`
 *  are those of live().
 */
export function jobList(load, line, nothing, options) {
  const pages = pager(() => reload());
  const wanted = searchForm(byId("search"), pages.restart);

  function show({ rows, next, missing }) {
    put(byId("summary"), counts(node.jobs));
    byId("submit").hidden = !may("LOCK");
    showTable(rows.map(line), Object.values(wanted()).some(Boolean) ? "No results match this search." : nothing);
    put(byId("missing"), Boolean(missing) && h("p", { class: "note" }, "This list is not complete: ", said(missing)));
    pages.show(next, { isEmpty: !rows.length });
  }

  addEventListener("pagehide", () => sessionStorage.setItem(SEARCH, location.search));
  // The notice stays, because the record that could say the same is gone.
  if (sessionStorage.getItem(NOTICE)) tell(said(sessionStorage.getItem(NOTICE)), "waiting");
  sessionStorage.removeItem(NOTICE);
  const reload = live(() => load(wanted(), pages.cursor()), show, 2000, options);
  return reload;
}
