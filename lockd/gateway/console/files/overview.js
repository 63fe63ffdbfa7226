// The console's front page: jobs in trouble, recent activity, who is waiting now, and a search of locks and jobs.

import { take } from "./acquiring.js";
import { Problem, scan } from "./api.js";
import { badge, tally } from "./badges.js";
import { activityCharts } from "./charts.js";
import { hasAllWaits, lengthOf, showCoverage, unknownIn } from "./coverage.js";
import { byId, h, joined, put, said, showItems } from "./dom.js";
import { searchForm } from "./forms.js";
import { live, may, node } from "./frame.js";
import { jobRow } from "./job_list.js";
import { JobList } from "./job_search.js";
import { lockLink, pageUrl } from "./links.js";
import { findLocks, loadLocks, showLocks, summary } from "./lock_list.js";
import { isFreeze } from "./modes.js";
import { periodPicker } from "./period.js";
import { jobBadges, runningHolds, stateOf, whyJobFailed } from "./runs.js";
import { timelineOf, timelineOfRefusals } from "./spans.js";
import { briefMoment, clock, count, duration, plural, preciseDuration } from "./times.js";

const ROWS = 10;
const LINES = 3;
const PAST_EVERY_MS = 60_000;
const JOBS_EVERY_MS = 10_000;
const USUAL_HOURS = 12;
const MINUTE_MS = 60_000;

// -- the present

const wanted = searchForm(byId("search"), () => {
  reloadPresent();
  reloadJobs();
});

const loadPresent = () =>
  Promise.all([loadLocks(wanted(), ROWS), findLocks({ awaited: true, sort: "waiters" }, LINES), loadAttention()]);

function showPresent([locks, awaited, attention]) {
  showAttention(attention);
  showLocks(locks, period.chosen());
  put(byId("summary"), summary());
  const all = h("a", { href: pageUrl("locks", locks.wanted) }, `See all ${count(locks.totalLocks)} locks`);
  put(byId("more"), locks.next && all);
  put(byId("awaited"), awaited.rows.length ? awaited.rows.map(waitLine) : quiet("No request is waiting."));
  const queues = pageUrl("locks", { awaited: "on", sort: "waiters" });
  put(byId("awaited-more"), awaited.next && h("a", { href: queues }, `All ${count(awaited.totalLocks)} queues`));
  byId("take").hidden = !may("LOCK");
}

const quiet = (text) => h("li", { class: "faint" }, text);

const line = (key, title, detail, aside) => h("li", { key }, h("div", {}, title, h("small", {}, detail)), aside);

function waitLine({ name, waitersCount, holder, holdersCount, awaitedSinceMs }) {
  const others = holdersCount > 1 && ` and ${count(holdersCount - 1)} more`;
  const by = holder
    ? [isFreeze(holder) ? "frozen by " : "held by ", said(holder.owner || "someone"), others]
    : "not held";
  const longest = ` · longest wait ${duration(clock() - Number(awaitedSinceMs))}`;
  return line(name, lockLink(name), [by, longest], badge("waiting", `${count(waitersCount)} waiting`));
}

// -- scheduled jobs

/** Returns the diagnosis's summary of jobs, with the runs that each of its examples has going on. */
async function loadAttention() {
  const { jobs } = node.diagnosis;
  const withRuns = async (job) => ({ ...job, running: await runningHolds(job.name) });
  return { ...jobs, examples: await Promise.all(jobs.examples.map(withRuns)) };
}

function showAttention({ overdue, failed, examples }) {
  byId("attention").hidden = !examples.length;
  put(byId("attention-counts"), tally(overdue, "overdue"), tally(failed, "failed"));
  put(byId("attention-jobs"), examples.map(attentionLine));
  const shown = (state) => examples.filter((job) => job[state]).length;
  const isCut = shown("overdue") < overdue || shown("failed") < failed;
  byId("attention-more").textContent = isCut ? `Only ${examples.length} are shown. See all jobs` : "See all jobs";
}

function attentionLine(job) {
  const { name, overdue, overdueUnixMs, lastAttempt } = job;
  const details = [
    overdue ? `since ${briefMoment(overdueUnixMs)}` : briefMoment((job.lastFailure ?? lastAttempt).beganUnixMs),
    stateOf(lastAttempt) === "not yet run" && "not yet run",
    whyJobFailed(job),
    progress(job),
  ];
  return line(name, lockLink(name), joined(details.filter(Boolean), " · "), h("span", { class: "stacked" }, jobBadges(job)));
}

/** Says for how long a job has been running. If its runs overlap, the oldest is the one that hangs. */
function progress({ failed, lastAttempt, running: { holds, total } }) {
  if (!holds.length) return null;
  const age = duration(clock() - Number(holds[0].acquiredMs));
  if (total > 1) return `${count(total)} runs going on, the oldest for ${age}`;
  const isLast = holds[0].key === lastAttempt.key;
  return isLast && lastAttempt.cancelled ? "stopping" : `running${failed && isLast ? " again" : ""} for ${age}`;
}

/** Searches the jobs by name. Unlike the search of locks, this needs a leader, so an error is shown in its place.
 *
 *  Most searches here are for locks. So of a long list, only the first jobs that begin with the text are read.
 */
async function findJobs(signal) {
  const text = wanted().prefix;
  if (!text) return { rows: [] };
  try {
    let list = new JobList();
    await list.update(signal);
    const isCut = !list.isComplete;
    if (isCut) {
      list = new JobList(text);
      await list.update(signal);
    }
    const jobs = list.matching(text);
    return { text, isCut, total: jobs.length, rows: await list.load(jobs.slice(0, ROWS), signal) };
  } catch (problem) {
    if (problem instanceof Problem && problem.status !== 401) return { rows: [], problem };
    throw problem;
  }
}

function showJobs({ text, rows, total, isCut, problem }) {
  byId("found-jobs").hidden = !rows.length && !isCut && !problem;
  showItems("jobs-rows", rows.map(jobRow), "jobs-table");
  const all = isCut ? ["See all jobs whose names contain ", said(text)] : `See all ${count(total)} jobs`;
  const more = (isCut || total > ROWS) && h("a", { href: pageUrl("jobs", { find: text }) }, all);
  put(byId("jobs-more"), problem ? `The jobs could not be searched. ${problem.message}` : more);
}

// -- the past

const period = periodPicker(`${USUAL_HOURS}h`, () => reloadPast());
const drawCharts = activityCharts(byId("charts"), (range) => location.assign(pageUrl("timeline", range)));

/** Returns the period since the cluster began, in whole minutes, or null if that is not shorter than the usual one. */
async function loadLifetime(signal) {
  const durationMs = USUAL_HOURS * 60 * MINUTE_MS;
  if (node.clockMs >= durationMs) return null;
  const { coverage, buckets } = await scan("activity", { durationMs, buckets: USUAL_HOURS }, signal);
  // The cluster clock starts at 0, and stops while there is no leader.
  const age = coverage.outages.reduce((sum, outage) => sum + lengthOf(outage), Number(node.clockMs));
  const until = Number(coverage.untilUnixMs);
  const from = until - (Math.floor(age / MINUTE_MS) + 1) * MINUTE_MS;
  const earlier = buckets.filter((bucket) => bucket.fromUnixMs <= from).slice(0, -1);
  const hidesRecords = earlier.some((each) => !each.complete || [each.grants, each.held, each.waiting].some(Number));
  return earlier.length && !hidesRecords ? { from, until } : null;
}

/** Loads the history. If that fails, the rest of the page still works, so the error is shown in its place. */
async function loadPast(signal) {
  try {
    if (!period.chosen()) period.suggest(await loadLifetime(signal));
    const activity = await scan("activity", period.query(), signal);
    drawCharts(activity);
    return { report: await scan("report", { ...period.query(), limit: LINES }, signal) };
  } catch (problem) {
    if (problem instanceof Problem && ![0, 401].includes(problem.status)) return { problem };
    throw problem;
  }
}

function showPast({ report, problem }) {
  byId("report").href = pageUrl("report", period.fields());
  if (problem) return put(byId("delays"), quiet(`The history is not available. ${problem.message}`));
  showCoverage(report.coverage);
  const isCut = report.totals.blockingOwners > report.holders.length;
  byId("report").textContent = isCut ? `Full report of ${count(report.totals.blockingOwners)} holders` : "Full report";
  const isKnown = hasAllWaits(report.coverage);
  const lines = [...report.holders.map(delayLine), ...report.refusals.slice(0, 1).map(refusalLine)];
  const except = Number(report.coverage.standbyWaits) ? ", apart from standby hosts" : "";
  const none = isKnown ? `No holder made anyone wait in this period${except}.` : "Not known: the history is incomplete.";
  put(byId("delays"), lines.length ? lines : quiet(none));
  const failures = [
    [!unknownIn(report.coverage).length, report.totals.refused, "attempt turned away", "attempts turned away"],
    [isKnown, report.totals.timeouts, "timeout", "timeouts"],
    [isKnown, report.totals.expiries, "expiry", "expiries"],
    [isKnown, report.totals.breaks, "break", "breaks"],
  ];
  byId("failures").textContent = failures
    .filter(([isExact, many]) => isExact || Number(many))
    .map(([isExact, ...figure]) => `${isExact ? "" : "≥ "}${plural(...figure)}`)
    .join(" · ");
}

const figure = (value, meaning) => h("div", { class: "figure" }, h("strong", {}, value), h("small", {}, meaning));

function refusalLine(group) {
  const owner = group.holder ? said(group.holder.owner || "an unnamed owner") : "no known holder";
  const link = h("a", { href: timelineOfRefusals(group) }, owner);
  const attempts = figure(plural(group.attempts, "attempt", "attempts"), "turned away");
  return line(0, link, ["on ", said(group.name)], attempts);
}

function delayLine({ owner, causedWaitMs, worst }) {
  const link = h("a", { href: timelineOf(worst) }, said(owner || "an unnamed owner"));
  const held = [
    "held ",
    said(worst.name),
    ` for ${preciseDuration(worst.durationMs)} on ${briefMoment(worst.beganUnixMs)}`,
  ];
  return line(owner, link, held, figure(preciseDuration(causedWaitMs), "total wait caused"));
}

const reloadPresent = live(loadPresent, showPresent);
const reloadJobs = live(findJobs, showJobs, JOBS_EVERY_MS, { ticks: false });
const reloadPast = live(loadPast, showPast, PAST_EVERY_MS, { ticks: false });
byId("take").onclick = () => take(wanted().prefix, reloadPresent);
