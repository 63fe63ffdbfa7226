// The Jobs page, which shows whether each scheduled job is in trouble, how its recent runs went, and when it is next due.

import { tally } from "./badges.js";
import { byId, h, put } from "./dom.js";
import { pager, searchForm } from "./forms.js";
import { live } from "./frame.js";
import { jobRow } from "./job_list.js";
import { JobList } from "./job_search.js";
import { stateOf } from "./runs.js";
import { count, plural } from "./times.js";

const ROWS = 50;
const EVERY_MS = 10_000;

const pages = pager(() => reload(), 0);
const wanted = searchForm(byId("search"), pages.restart);

let list = new JobList();
addEventListener("lockd:signed", () => (list = new JobList())); // Another access token may see other jobs.

async function load(signal) {
  const { find } = wanted();
  await list.update(signal);
  const rows = await list.load(list.matching(find).slice(pages.cursor(), pages.cursor() + ROWS), signal);
  return { jobs: list.matching(find), find, rows };
}

function caveat() {
  if (!list.isComplete) return `Reading the list: ${count(list.size)} jobs so far…`;
  return list.isLong && "The rows are current. With this many jobs, the totals and the order can be several minutes old.";
}

function show({ jobs, find, rows }) {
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
  put(byId("caveat"), caveat());
  const end = pages.cursor() + ROWS;
  put(byId("rows"), rows.map(jobRow));
  byId("table").hidden = !jobs.length;
  byId("none").hidden = jobs.length > 0 || Boolean(find);
  byId("no-match").hidden = jobs.length > 0 || !find || !list.isComplete;
  pages.show(end < jobs.length ? end : 0, { pages: Math.ceil(jobs.length / ROWS), isEmpty: !rows.length && list.isComplete });
  if (!list.isComplete) reload();
}

const reload = live(load, show, EVERY_MS, { ticks: false });
