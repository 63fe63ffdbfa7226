// The page of one handover: its state, the locks that it is waiting for, its event jobs, its steps and its reports.

import { ask } from "./api.js";
import { blockerLink, loadBlockers } from "./blockers.js";
import { buttonRow, byId, facts, h, hint, put, said } from "./dom.js";
import { live, may } from "./frame.js";
import { pageUrl } from "./links.js";
import { reported } from "./terminal.js";
import {
  action,
  ago,
  cannotRetry,
  hasEnded,
  jobPage,
  linkIfKnown,
  progress,
  showJob,
  stateBadge,
  took,
  unlessMissing,
  waitsFor,
} from "./work.js";

const token = new URLSearchParams(location.search).get("token") ?? "";

const path = `handovers/${encodeURIComponent(token)}`;

async function load() {
  const found = await ask("GET", path);
  await loadBlockers([found.handover]);
  return found;
}

function show({ handover, reports, successor, cannotRetry: obstacle }) {
  showJob(handover.database, handover, handover.endedMs, reports);
  put(byId("answer"), answer(handover, successor));
  put(byId("todo"), cannotRetry(obstacle), may("LOCK") && buttonRow(buttons(handover, obstacle)));
  put(
    byId("facts"),
    facts([
      ["Source", said(handover.srcUri)],
      ["Target", said(handover.tgtUri)],
      ["Release", handover.release],
      ["Contact", said(handover.contact)],
      ["Comment", said(handover.comment)],
      ["Submitted", ago(handover.createdMs)],
      ["Submitted by", handover.submittedBy && said(handover.submittedBy)],
      ["Ended", handover.endedMs !== "0" && ago(handover.endedMs)],
      ["Duration", took(handover, handover.endedMs)],
      ["Handover ID", said(handover.token)],
    ]),
  );
}

function answer(handover, successor) {
  const { state, step, endedMs } = handover;
  const when = endedMs !== "0" && [" ", ago(endedMs)];
  const where = !hasEnded(state) && step ? [" Step: ", said(step), "."] : "";
  return [
    h("p", {}, stateBadge(state), where, when),
    progress(handover),
    successor && succession(successor),
    h("p", {}, waitsFor(handover, blockerLink) ?? reported(handover.message)),
  ];
}

function succession({ token: newer, database }) {
  const link = h("a", { href: pageUrl("handover", { token: newer }) }, "A newer handover");
  const what = database ? ["handed over ", said(database), ", which supersedes this one"] : "replaced the target";
  return h("p", { class: "note", key: "successor" }, link, " has since ", what, ".");
}

function showEventJobs(found) {
  const { started = [], overlapped = [], running = [], missing = "" } = found ?? {};
  put(
    byId("event-jobs"),
    jobsSection(
      "Jobs that it has overlapped",
      overlapped,
      "It changed their database while they ran, or may have. Such a run cannot succeed, so do not use its output.",
    ),
    jobsSection(
      "Jobs that are running on its target",
      running,
      "Each fails if its database is replaced or dropped before it ends, unless its process ignores corrections.",
    ),
    jobsSection("Jobs that its events have started", started),
    Boolean(missing) && hint("Jobs and their states may be missing here: ", said(missing)),
  );
}

function jobsSection(title, jobs, explanation) {
  if (!jobs.length) return null;
  return h(
    "section",
    { key: title, "aria-label": title },
    h("h2", {}, title),
    explanation && hint(explanation),
    h("ul", { class: "card event-jobs" }, jobs.map(eventJob)),
  );
}

function eventJob({ type, genome, process, url, state, retried }) {
  const link = linkIfKnown(state === "DELETED" ? "" : url, said(`${genome} · ${process}`));
  return h("li", {}, link, " (", said(type), ") ", state && stateBadge(state), retried && " after a retry");
}

const STOPPED = "It will be stopped. Unless its metadata are already loaded, the target gets its former content back.";

function buttons({ state, database, endedMs }, obstacle) {
  const subject = { path, name: database, done: refresh };
  const canRetry = ["FAILED", "CANCELLED"].includes(state) && endedMs !== "0" && !obstacle;
  return [
    canRetry && action("Retry", subject, "It resumes at the step that did not finish."),
    !hasEnded(state) && action("Cancel", subject, `${STOPPED} You can retry it later.`),
    action(
      "Delete",
      subject,
      hasEnded(state) ? "Its reports will be deleted too. No database will be changed." : STOPPED,
    ),
  ];
}

const refresh = jobPage(load, show);

// These are loaded separately, so that a slow event service does not hold up the rest of the page.
live(() => unlessMissing(ask("GET", `${path}/event-jobs`)), showEventJobs, 2000, { ticks: false, asksOthers: true });
