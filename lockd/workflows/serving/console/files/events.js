// The event service's front page: a list of jobs, newest first, and a form for submitting an event.

import { Problem, ask } from "./api.js";
import { byId, cell, h, said } from "./dom.js";
import { dialog, field, tell } from "./frame.js";
import { excerpt, jobList, stateBadge, submitted, waitsFor } from "./work.js";

const ROWS = 50;

const page = ({ process, id }) => `job?${new URLSearchParams({ process, id })}`;

async function load({ process, genome, state }, after) {
  const query = { process, genome, states: state, pageSize: ROWS, pageToken: after };
  const found = await ask("GET", "jobs", { query });
  return { rows: found.jobs, next: found.nextPageToken };
}

function line(job) {
  const subject = [job.event?.genome, job.process].filter(Boolean).join(" · ");
  const details = [job.event?.type, `job ${job.id}`].filter(Boolean).join(" · ");
  const link = h("a", { href: page(job) }, said(subject));
  return h(
    "tr",
    { key: page(job) },
    h("th", { scope: "row" }, link, h("small", {}, said(details))),
    cell("State", stateBadge(job.state)),
    cell("Last message", waitsFor(job) ?? excerpt(job.message)),
    cell("Submitted", submitted(job, job.completedMs)),
  );
}

const refresh = jobList(load, line, "No events have been submitted yet.");

/** Parses the JSON that the user entered for an event's fields other than type and genome. */
function rest(text) {
  try {
    const found = JSON.parse(text || "{}");
    if (found && typeof found === "object" && !Array.isArray(found)) return found;
  } catch {
    // Invalid JSON gets the same error as any other value that is not an object.
  }
  throw new Problem(400, "", 'Additional fields must be a JSON object, such as {"event_id": 17}', "");
}

byId("submit").onclick = async () => {
  const { types } = await ask("GET", "types");
  const option = ({ type, processes }) =>
    h("option", { value: type }, `${type} (${processes.join(", ") || "no processes"})`);
  const fields = [
    field(
      "Event type",
      h("select", { name: "type", required: true }, types.map(option)),
      "The processes that each type starts are in parentheses.",
    ),
    field("Genome", h("input", { name: "genome", required: true, spellcheck: "false", autocomplete: "off" })),
    field(
      "Additional fields",
      h("input", { name: "rest", spellcheck: "false", autocomplete: "off" }),
      "Optional. A JSON object.",
    ),
    field(
      "If a process is already running for this genome",
      h(
        "select",
        { name: "ifRunning" },
        h("option", { value: "WAIT" }, "wait"),
        h("option", { value: "REFUSE" }, "refuse the event"),
      ),
    ),
  ];
  dialog("Submit an event", fields, "Submit", async ({ type, genome, rest: more, ifRunning }) => {
    const body = { event: { ...rest(more), type, genome }, ifRunning };
    const { jobs } = await ask("POST", "jobs", { body, timeoutMs: 60_000 });
    tell(
      jobs.length
        ? `Submitted: ${jobs.map((job) => `${job.process} ${job.id}`).join(", ")}.`
        : "No process is configured for this event type.",
    );
    refresh();
  });
};
