// The page of one handover: its state, the locks that it is waiting for, its steps and its reports.

import { ask } from "./api.js";
import { blockerLink, loadBlockers } from "./blockers.js";
import { buttonRow, byId, facts, h, put, said } from "./dom.js";
import { may } from "./frame.js";
import { reported } from "./terminal.js";
import { action, ago, hasEnded, jobPage, progress, showJob, stateBadge, took, waitsFor } from "./work.js";

const token = new URLSearchParams(location.search).get("token") ?? "";

const path = `handovers/${encodeURIComponent(token)}`;

async function load() {
  const found = await ask("GET", path);
  await loadBlockers([found.handover]);
  return found;
}

function show({ handover, reports, eventJobs }) {
  showJob(handover.database, handover, handover.endedMs, reports);
  put(byId("answer"), answer(handover));
  put(byId("todo"), may("LOCK") && buttonRow(buttons(handover)));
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
      ["Events", eventJobs.length > 0 && eventJobs.map(eventJob)],
      ["Handover ID", said(handover.token)],
    ]),
  );
}

function answer(handover) {
  const { state, step } = handover;
  const where = !hasEnded(state) && step ? [" Step: ", said(step), "."] : "";
  return [
    h("p", {}, stateBadge(state), where),
    progress(handover),
    h("p", {}, waitsFor(handover, blockerLink) ?? reported(handover.message)),
  ];
}

function eventJob({ type, genome, process, url }) {
  const name = said(`${genome} · ${process}`);
  return h("div", {}, url ? h("a", { href: url }, name) : name, " (", said(type), ")");
}

const STOPPED = "It will be stopped. Unless its metadata are already loaded, the target gets its former content back.";

function buttons({ state, database, endedMs }) {
  const subject = { path, name: database, done: refresh };
  const canRetry = ["FAILED", "CANCELLED"].includes(state) && endedMs !== "0";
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
