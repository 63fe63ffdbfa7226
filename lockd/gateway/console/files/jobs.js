// The Jobs page, which shows when each scheduled job last succeeded and is next due, and whether it is in trouble.

import { tally } from "./badges.js";
import { byId, h, put } from "./dom.js";
import { pager, searchForm } from "./forms.js";
import { live } from "./frame.js";
import { jobRow, loadJobs, markForgotten } from "./job_list.js";
import { stateOf } from "./runs.js";
import { count, plural } from "./times.js";

const ROWS = 50;
const JOBS_MAX = 5000;
const EVERY_MS = 10_000;

const pages = pager(() => reload(), 0);
const wanted = searchForm(byId("search"), pages.restart);

async function load(signal) {
  const { prefix } = wanted();
  const found = await loadJobs(prefix, JOBS_MAX, signal);
  const rows = found.jobs.slice(pages.cursor(), pages.cursor() + ROWS);
  await markForgotten(rows, signal);
  return { ...found, prefix, rows };
}

function show({ jobs, isCut, prefix, rows }) {
  const overdue = jobs.filter((job) => job.overdue).length;
  const failed = jobs.filter((job) => job.failed).length;
  const paused = jobs.filter((job) => job.paused).length;
  const unstarted = jobs.filter((job) => stateOf(job) === "not yet run").length;
  put(
    byId("summary"),
    jobs.length > 0 && [
      h("span", {}, plural(jobs.length, "job", "jobs")),
      tally(overdue, "overdue"),
      tally(failed, "failed"),
      paused > 0 && tally(paused, "paused"),
      unstarted > 0 && tally(unstarted, "not yet run"),
    ],
  );
  put(byId("cut"), isCut && `Only ${count(jobs.length)} of the jobs are listed and counted. Type a prefix to see others.`);
  const end = pages.cursor() + ROWS;
  put(byId("rows"), rows.map(jobRow));
  byId("table").hidden = !jobs.length;
  byId("none").hidden = jobs.length > 0 || Boolean(prefix);
  byId("no-match").hidden = jobs.length > 0 || !prefix;
  pages.show(end < jobs.length ? end : 0, { pages: Math.ceil(jobs.length / ROWS), isEmpty: !rows.length });
}

const reload = live(load, show, EVERY_MS, { ticks: false });
