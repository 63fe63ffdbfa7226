// The page of one job of an event: its state, its event and its output.

import { ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { dialog, live, may, tell } from "./frame.js";
import { ago, badge, facts, hasEnded, progress, waitsFor } from "./work.js";

const wanted = new URLSearchParams(location.search);
const [process, id] = ["process", "id"].map((name) => wanted.get(name) ?? "");
const path = `jobs/${encodeURIComponent(process)}/${encodeURIComponent(id)}`;

const load = () => ask("GET", path);

function show({ job }) {
  const waits = job.waitsFor.length ? [" Waiting for ", waitsFor(job.waitsFor), "."] : "";
  put(byId("answer"), h("p", {}, badge(job.state), waits), progress(job), h("p", {}, said(job.message)));
  put(byId("todo"), may("LOCK") && h("p", { class: "buttons" }, canRetry(job) && retryButton(), button(job)));
  const ended = job.completedMs !== "0" && ago(job.completedMs);
  const omitted = job.omitted.length > 0 && job.omitted.join(", ");
  put(byId("facts"), facts([["Submitted", job.createdMs !== "0" && ago(job.createdMs)], ["Ended", ended], ["Too large to show", omitted]]));
  for (const [part, value] of Object.entries({ event: job.event, output: job.output })) {
    byId(`${part}-part`).hidden = !value;
    put(byId(part), value ? lines(JSON.stringify(value, null, 2)) : []);
  }
}

/** Escapes a multi-line text for display, and keeps its line breaks. */
const lines = (text) => text.split("\n").map((line, index) => [index ? "\n" : "", said(line)]);

const button = (job) => h("button", { type: "button", class: "danger", onclick: () => remove(job) }, "Delete…");

const canRetry = (job) => job.state === "FAILED" && job.task !== "";

const retryButton = () => h("button", { type: "button", onclick: retry }, "Retry…");

function retry() {
  const what = "A command runs again from the start. In eHive, the jobs that failed are reset.";
  const act = async () => {
    await ask("POST", `${path}/retry`, { body: {} });
    tell([said(`${process} ${id}`), " is queued again."]);
    refresh();
  };
  dialog(["Retry ", said(`${process} ${id}`), "?"], h("p", {}, what), "Retry", act);
}

function remove(job) {
  const what = hasEnded(job.state) ? "Other jobs are not affected." : "It will be stopped. Other jobs are not affected.";
  const act = async () => {
    await ask("DELETE", path);
    tell([said(`${process} ${id}`), " was deleted."]);
    refresh();
  };
  dialog(["Delete ", said(`${process} ${id}`), "?"], h("p", {}, what), "Delete", act, "danger");
}

put(byId("name"), said(`${process} ${id}`));
const refresh = live(load, show, 1000);
