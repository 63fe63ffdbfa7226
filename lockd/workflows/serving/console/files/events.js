// The first page: jobs of events, the newest first, and a form to submit an event.

import { Problem, ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { dialog, field, live, may, node, tell } from "./frame.js";
import { ago, badge, counts, paged, waitsFor } from "./work.js";

const ROWS = 50;

const page = ({ process, id }) => `job?${new URLSearchParams({ process, id })}`;

async function load({ process, genome, state }, after) {
  const query = { process, genome, states: state, pageSize: ROWS, pageToken: after };
  const found = await ask("GET", "jobs", { query });
  return { rows: found.jobs, next: found.nextPageToken };
}

function line(job) {
  const waits = job.waitsFor.length ? [" for ", waitsFor(job.waitsFor)] : "";
  return h(
    "tr",
    { key: page(job) },
    h("th", { scope: "row" }, h("a", { href: page(job) }, said(`${job.process} ${job.id}`))),
    h("td", { "data-label": "State" }, badge(job.state), waits),
    h("td", { "data-label": "Event" }, said([job.event?.type, job.event?.genome].filter(Boolean).join(" "))),
    h("td", { "data-label": "Last news" }, said(job.waitsFor.length ? "" : job.message)),
    h("td", { "data-label": "Submitted" }, Number(job.createdMs) ? ago(job.createdMs) : "by others"),
  );
}

const [loadPage, showPage, begin] = paged(load, line, "No event was submitted yet.");

function show(found) {
  put(byId("summary"), counts(node.jobs));
  byId("submit").hidden = !may("LOCK");
  showPage(found, put);
}

const look = live(loadPage, show);
begin(look);

/** The fields of an event besides type and genome, from JSON. */
function rest(text) {
  try {
    const found = JSON.parse(text || "{}");
    if (found && typeof found === "object" && !Array.isArray(found)) return found;
  } catch {
    // told below
  }
  throw new Problem(400, "", 'Further fields are an object in JSON, such as {"event_id": 17}', "");
}

byId("submit").onclick = async () => {
  const { types } = await ask("GET", "types");
  const option = ({ type, processes }) => h("option", { value: type }, `${type} (${processes.join(", ") || "nothing"})`);
  const fields = [
    field("What happened", h("select", { name: "type", required: true }, types.map(option)), "In brackets: what it starts."),
    field("Genome", h("input", { name: "genome", required: true, spellcheck: "false", autocomplete: "off" })),
    field("Further fields", h("input", { name: "rest", spellcheck: "false", autocomplete: "off" }), "In JSON; may be empty."),
    field(
      "If one of its processes runs for this genome",
      h("select", { name: "ifRunning" }, h("option", { value: "WAIT" }, "wait"), h("option", { value: "REFUSE" }, "do nothing")),
    ),
  ];
  dialog("Submit an event", fields, "Submit it", async ({ type, genome, rest: more, ifRunning }) => {
    const body = { event: { ...rest(more), type, genome }, ifRunning };
    const { jobs } = await ask("POST", "jobs", { body, silenceMs: 60_000 });
    tell(jobs.length ? `Started: ${jobs.map((job) => `${job.process} ${job.id}`).join(", ")}.` : "Nothing follows it.");
    look();
  });
};
