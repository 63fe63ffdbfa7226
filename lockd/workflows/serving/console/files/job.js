// The page of one job of an event: its state, its steps, its reports, its event and its output.

import { ask } from "./api.js";
import { buttonRow, byId, facts, h, hint, put, said } from "./dom.js";
import { may } from "./frame.js";
import { correctionOf, jobLink, ownerLink } from "./job_links.js";
import { printed, reported } from "./terminal.js";
import {
  action,
  ago,
  cannotRetry,
  hasEnded,
  jobName,
  jobPage,
  progress,
  showJob,
  stateBadge,
  took,
  waitsFor,
} from "./work.js";

const STREAMS = { stderr: "Standard error", stdout: "Standard output" };
const NEARLY_ALL_KEPT_BYTES = 60 * 1024; // Masking passwords can shorten the 64 KiB that a worker keeps.

const wanted = new URLSearchParams(location.search);
const [process, id] = ["process", "id"].map((name) => wanted.get(name) ?? "");
const path = `jobs/${encodeURIComponent(process)}/${encodeURIComponent(id)}`;

const load = () => ask("GET", path);

function show({ job, reports }) {
  showJob(jobName(job), job, job.completedMs, reports);
  const { streams, exitStatus, rest } = splitOutput(job.output);
  const news = waitsFor(job, ownerLink(job)) ?? reported(job.message);
  const note = job.correction && h("p", { class: "note", key: "correction" }, correctionOf(job));
  put(byId("answer"), h("p", {}, stateBadge(job.state)), progress(job), note, h("p", {}, news));
  put(byId("todo"), cannotRetry(job.cannotRetry), may("LOCK") && buttonRow(buttons(job)));
  const ended = job.completedMs !== "0" && ago(job.completedMs);
  const omitted = job.omitted.length > 0 && job.omitted.join(", ");
  put(
    byId("facts"),
    facts([
      ["Submitted", job.createdMs !== "0" && ago(job.createdMs)],
      ["Ended", ended],
      ["Duration", took(job, job.completedMs)],
      ["Exit status", exitStatus < 0 ? `killed by signal ${-exitStatus}` : exitStatus?.toString()],
      ["Too large to show", omitted],
      ["Job ID", said(job.id)],
    ]),
  );
  put(
    byId("streams"),
    streams.map((name) => stream(STREAMS[name], job.output[name], exitStatus !== undefined)),
  );
  for (const [part, value] of Object.entries({ event: job.event, output: rest })) {
    byId(`${part}-part`).hidden = !value;
    put(byId(part), value ? printed(JSON.stringify(value, null, 2)) : []);
  }
}

/** Separates what a command has printed from any other output, such as a pipeline's, which is shown as JSON. */
function splitOutput(output) {
  const { stdout, stderr, exit_status: exitStatus, ...rest } = output ?? {};
  if (typeof stdout !== "string" || typeof stderr !== "string") return { streams: [], rest: output };
  const streams = Object.keys(STREAMS).filter((name) => output[name]);
  return { streams, exitStatus, rest: Object.keys(rest).length > 0 && rest };
}

function stream(title, text, hasExited) {
  const mayBeCut = !hasExited || new TextEncoder().encode(text).length > NEARLY_ALL_KEPT_BYTES;
  const kept = hasExited ? "Only the last 64 KiB are kept." : "Until a command exits, only its latest output is shown.";
  return h(
    "section",
    { key: title },
    h("h2", {}, title),
    mayBeCut && hint(kept),
    h("div", { class: "card terminal", role: "region", "aria-label": title, tabindex: 0 }, h("pre", {}, printed(text))),
  );
}

/** Returns the warning that a retry would run after a newer job. */
const overtaken = (newer) => [
  h("strong", {}, "The newer job ", jobLink({ process, id: newer }), " has already run for this genome."),
  " A retry could replace its results with older ones. ",
];

function buttons(job) {
  const { state, task, overtakenBy } = job;
  const subject = { path, name: jobName(job), done: refresh };
  const isOurs = task !== ""; // A job that another program created in eHive can only be deleted.
  return [
    isOurs &&
      !job.cannotRetry &&
      ["FAILED", "CANCELLED"].includes(state) &&
      action("Retry", { ...subject, body: { outOfOrder: Boolean(overtakenBy) } }, [
        overtakenBy && overtaken(overtakenBy),
        job.correction
          ? "The whole process runs again from the start, on the database as it is now."
          : "A command runs again from the start. In eHive, the jobs that failed are reset.",
      ]),
    isOurs &&
      !hasEnded(state) &&
      action("Cancel", subject, "It will be stopped, and its record is kept. Other jobs are not affected."),
    action("Delete", subject, `${hasEnded(state) ? "" : "It will be stopped. "}Other jobs are not affected.`),
  ];
}

const refresh = jobPage(load, show);
