// The parts that the handover and event pages share: state badges, steps, actions and paginated lists.

import { ask } from "./api.js";
import { badge, tally, toneOf } from "./badges.js";
import { byId, cell, h, joined, put, said, svg } from "./dom.js";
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

/** Returns the first lines of a message for a row of a list. The job's own page has all of it. */
export const excerpt = (message) => message && h("div", { class: "excerpt" }, reported(message));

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
export function showSteps(job, endedMs) {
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
    const bar = svg("rect", {
      x: began && percent(began - first),
      width: began && percent(end(step) - began),
      height: "100%",
      rx: 3,
    });
    return h(
      "tr",
      { key: step.name },
      h("th", { scope: "row" }, step.name),
      cell("State", state),
      cell("Duration", began > 0 && preciseDuration(Math.max(0, end(step) - began))),
      h(
        "td",
        {},
        began > 0 && svg("svg", { class: `gauge ${tone}`, "aria-hidden": "true" }, bar),
      ),
    );
  }
  byId("steps-part").hidden = !job.steps.length;
  put(byId("steps"), job.steps.map(line));
}

const ACTIONS = {
  Retry: { suffix: "/retry", result: "is queued again", kind: "main" },
  Cancel: { suffix: "/cancel", result: "is being cancelled", kind: "danger" },
  Delete: { result: "was deleted", kind: "danger" },
};

/** Returns a button that retries, cancels or deletes the job at an API path, after a dialog that explains `effect`. */
export function action(verb, { path, name, done, body = {} }, effect) {
  const { suffix, result, kind } = ACTIONS[verb];
  async function act() {
    await (suffix ? ask("POST", path + suffix, { body }) : ask("DELETE", path));
    tell([name(), ` ${result}.`]);
    done();
  }
  // Every dialog has a Cancel button that closes it, so the one that cancels the job needs another text.
  const confirm = verb === "Cancel" ? "Stop it" : verb;
  return button(`${verb}…`, () => dialog([`${verb} `, name(), "?"], h("p", {}, effect), confirm, act, kind), kind);
}

/** Keeps a paginated list with a search form up to date, and returns a function that reloads it.
 *
 *  `load` receives the search fields and a page token, and returns the rows and the next page's token. `line` turns a
 *  row into an element, and `nothing` is the text for an empty list.
 */
export function jobList(load, line, nothing) {
  const pages = pager(() => reload());
  const wanted = searchForm(byId("search"), pages.restart);

  function show({ rows, next }) {
    put(byId("summary"), counts(node.jobs));
    byId("submit").hidden = !may("LOCK");
    put(byId("rows"), rows.map(line));
    byId("table").hidden = !rows.length;
    byId("none").hidden = rows.length > 0;
    byId("none").textContent = Object.values(wanted()).some(Boolean) ? "No results match this search." : nothing;
    pages.show(next);
  }

  const reload = live(() => load(wanted(), pages.cursor()), show);
  return reload;
}
