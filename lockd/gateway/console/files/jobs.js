// The Jobs page, which shows when each scheduled job last succeeded and is next due, and whether it is in trouble.

import { ask } from "./api.js";
import { badge, tally } from "./badges.js";
import { byId, cell, h, put, said } from "./dom.js";
import { pager, searchForm } from "./forms.js";
import { live, node } from "./frame.js";
import { lockLink } from "./links.js";
import { failureNote, runBadge, runner } from "./runs.js";
import { briefMoment, count, duration, plural } from "./times.js";

const ROWS = 50;
const JOBS_PER_CALL = 1000;
const JOBS_MAX = 5000;
const EVERY_MS = 10_000;

const pages = pager(() => reload(), 0);
const wanted = searchForm(byId("search"), pages.restart);

/** Returns the prefixes to list. A user who is restricted to prefixes has to list each of them. */
function prefixes() {
  const { prefix } = wanted();
  const own = node.prefixes.filter((each) => each.startsWith(prefix));
  return own.length && !node.prefixes.some((each) => prefix.startsWith(each)) ? own : [prefix];
}

/** Loads all matching jobs, because the API sorts them by name and the overdue ones must come first. */
async function load(signal) {
  const jobs = new Map();
  for (const prefix of prefixes()) {
    let after = "";
    do {
      if (jobs.size >= JOBS_MAX) return { jobs: [...jobs.values()], isCut: true };
      const page = await ask("GET", "periodic-jobs", { query: { prefix, after, limit: JOBS_PER_CALL }, signal });
      for (const job of page.jobs) jobs.set(job.name, job);
      after = page.next;
    } while (after);
  }
  return { jobs: [...jobs.values()], isCut: false };
}

function show({ jobs, isCut }) {
  jobs.sort((one, other) => other.overdue - one.overdue || other.failed - one.failed);
  const overdue = jobs.filter((job) => job.overdue).length;
  const failed = jobs.filter((job) => job.failed).length;
  put(
    byId("summary"),
    jobs.length > 0 && [
      h("span", {}, plural(jobs.length, "job", "jobs")),
      tally(overdue, "overdue"),
      tally(failed, "failed"),
    ],
  );
  put(byId("cut"), isCut && `Only the first ${count(jobs.length)} jobs were checked. Type a prefix to see others.`);
  const end = pages.cursor() + ROWS;
  put(byId("rows"), jobs.slice(pages.cursor(), end).map(line));
  byId("table").hidden = !jobs.length;
  byId("none").hidden = jobs.length > 0;
  pages.show(end < jobs.length ? end : 0, Math.ceil(jobs.length / ROWS));
}

function line({ name, periodMs, schedule, lastAttempt, lastSuccess, overdue, overdueUnixMs, dueUnixMs, failed }) {
  const note = (...text) => h("small", {}, text);
  const late = [badge("overdue"), note(`since ${briefMoment(overdueUnixMs)}`)];
  const at = lastSuccess?.endedUnixMs;
  const left = dueUnixMs - node.unixMs;
  const often = schedule ? h("code", {}, said(schedule)) : `every ${duration(periodMs)}`;
  return h(
    "tr",
    { key: name },
    h("th", { scope: "row" }, lockLink(name), note(often)),
    cell("Status", overdue ? late : [runBadge(lastAttempt), failed && lastAttempt.held && note("after a failure")]),
    cell("Next due", [briefMoment(dueUnixMs), note(left > 0 ? `in ${duration(left)}` : `${duration(-left)} ago`)]),
    cell("Last success", lastSuccess ? [briefMoment(at), note(`${duration(node.unixMs - at)} ago`)] : "none recorded"),
    cell("Ran on", lastSuccess && runner(lastSuccess)),
    cell("Attempts", lastSuccess && count(lastSuccess.attempts)),
    cell(
      "Since then",
      !lastAttempt.succeeded && [
        `attempt ${count(lastAttempt.attempts)} ${lastAttempt.held ? "is running" : "failed"}`,
        failureNote(lastAttempt),
        note(runner(lastAttempt), `, ${briefMoment(lastAttempt.beganUnixMs)}`),
      ],
    ),
  );
}

const reload = live(load, show, EVERY_MS, { ticks: false });
