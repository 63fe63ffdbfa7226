// The page of one job of an event: its state, its steps, its event and its output.

import { ask } from "./api.js";
import { byId, facts, h, put, said } from "./dom.js";
import { live, may } from "./frame.js";
import { action, ago, hasEnded, progress, showSteps, stateBadge, took, waitsFor } from "./work.js";

const wanted = new URLSearchParams(location.search);
const [process, id] = ["process", "id"].map((name) => wanted.get(name) ?? "");
const path = `jobs/${encodeURIComponent(process)}/${encodeURIComponent(id)}`;

const load = () => ask("GET", path);

function show({ job }) {
  put(byId("answer"), h("p", {}, stateBadge(job.state)), progress(job), h("p", {}, waitsFor(job) ?? said(job.message)));
  put(byId("todo"), may("LOCK") && h("p", { class: "buttons" }, buttons(job)));
  showSteps(job, job.completedMs);
  const ended = job.completedMs !== "0" && ago(job.completedMs);
  const omitted = job.omitted.length > 0 && job.omitted.join(", ");
  put(
    byId("facts"),
    facts([
      ["Submitted", job.createdMs !== "0" && ago(job.createdMs)],
      ["Ended", ended],
      ["Duration", took(job, job.completedMs)],
      ["Too large to show", omitted],
    ]),
  );
  for (const [part, value] of Object.entries({ event: job.event, output: job.output })) {
    byId(`${part}-part`).hidden = !value;
    put(byId(part), value ? lines(JSON.stringify(value, null, 2)) : []);
  }
}

/** Escapes a multi-line text for display, and keeps its line breaks. */
const lines = (text) => text.split("\n").map((line, index) => [index ? "\n" : "", said(line)]);

/** Returns the warning that a retry would run after a newer job. */
const overtaken = (newer) => [
  h("strong", {}, "The newer job ", said(`${process} ${newer}`), " has already run for this genome."),
  " A retry could replace its results with older ones. ",
];

function buttons({ state, task, overtakenBy }) {
  const subject = { path, name: () => said(`${process} ${id}`), done: refresh };
  const isOurs = task !== ""; // A job that another program created in eHive can only be deleted.
  return [
    isOurs &&
      ["FAILED", "CANCELLED"].includes(state) &&
      action("Retry", { ...subject, body: { outOfOrder: Boolean(overtakenBy) } }, [
        overtakenBy && overtaken(overtakenBy),
        "A command runs again from the start. In eHive, the jobs that failed are reset.",
      ]),
    isOurs &&
      !hasEnded(state) &&
      action("Cancel", subject, "It will be stopped, and its record is kept. Other jobs are not affected."),
    action("Delete", subject, `${hasEnded(state) ? "" : "It will be stopped. "}Other jobs are not affected.`),
  ];
}

put(byId("name"), said(`${process} ${id}`));
const refresh = live(load, show, 1000);
