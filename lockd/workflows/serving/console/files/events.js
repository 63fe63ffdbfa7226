// The event service's front page: a list of jobs, newest first, and a form for submitting an event.

import { ask, refusal } from "./api.js";
import { byId, cell, choice, exactInput, h, joined, said, tableRow } from "./dom.js";
import { dialog, field, tell } from "./frame.js";
import { correctionOf, jobUrl, ownerLink } from "./job_links.js";
import { excerpt, jobList, jobName, stateBadge, submitJob, submitted, unlessMissing, waitsFor } from "./work.js";

const ROWS = 50;
const IF_RUNNING = [
  ["wait", "WAIT"],
  ["refuse the event", "REFUSE"],
];

let types = []; // They are loaded with the list, before which the form cannot be opened.

async function load({ state, genome, ...filters }, after) {
  const query = { ...filters, genomeContains: genome, states: state, pageSize: ROWS, pageToken: after };
  const [found, known] = await Promise.all([unlessMissing(ask("GET", "jobs", { query })), ask("GET", "types")]);
  const { jobs = [], nextPageToken = "", missing = "" } = found ?? {}; // An unknown process has no jobs.
  types = known.types;
  return { rows: jobs, next: nextPageToken, missing };
}

function line(job) {
  const details = [job.event?.type, `job ${job.id}`].filter(Boolean).join(" · ");
  const link = h("a", { href: jobUrl(job) }, said(jobName(job)));
  return tableRow({ key: jobUrl(job) }, [link, h("small", {}, said(details))], [
    cell("State", stateBadge(job.state)),
    cell("Last message", waitsFor(job, ownerLink(job)) ?? correctionOf(job) ?? excerpt(job.message)),
    cell("Submitted", submitted(job, job.completedMs)),
  ]);
}

// The list of one process includes jobs from its eHive pipeline.
const refresh = jobList(load, line, "No events have been submitted yet.", { asksOthers: true });

/** Parses the JSON that the user entered for an event's other fields. Numbers keep their text, so none is rounded. */
function rest(text) {
  const exact = (_, value, { source }) => (typeof value === "number" ? JSON.rawJSON(source) : value);
  let found;
  try {
    found = JSON.parse(text || "{}", exact);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
  }
  const isObject = found && (!text || text.startsWith("{"));
  if (!isObject) throw refusal('“Additional fields” must be a JSON object, such as {"event_id": 17}.');
  if ("type" in found || "genome" in found) throw refusal("“Additional fields” must not have a type or a genome.");
  return found;
}

/** Says what a submission has done. */
function outcome({ jobs, existed }) {
  if (!jobs.length) return "No process is configured for this event type.";
  const links = joined(jobs.map((job) => h("a", { href: jobUrl(job) }, said(job.process))));
  if (!existed) return ["Submitted: ", links, "."];
  const what = jobs.every((job) => job.state === "COMPLETE") ? "has already run" : "had already been submitted";
  return [`This event ${what}, so nothing new was started: `, links, "."];
}

byId("submit").onclick = () => {
  const option = ({ type, processes }) =>
    h("option", { value: type }, `${type} (${processes.join(", ") || "no processes"})`);
  const fields = [
    field(
      "Event type",
      h("select", { name: "type", required: true }, types.map(option)),
      "The processes that each type starts are in parentheses.",
    ),
    field("Genome", exactInput("genome", { required: true })),
    field("Additional fields", exactInput("rest"), 'Optional. A JSON object, such as {"event_id": 17}.'),
    field("If a process is already running for this genome", choice("ifRunning", IF_RUNNING)),
  ];
  dialog("Submit an event", fields, "Submit", async ({ type, genome, rest: more, ifRunning }, { id }) => {
    const body = { event: { ...rest(more), type, genome }, ifRunning, id };
    tell(outcome(await submitJob("jobs", body, 60_000)));
    refresh();
  });
};
