// The page of one handover: its state, the lock owners that it is waiting for, and its reports.

import { ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { dialog, live, may, tell } from "./frame.js";
import { wallMoment } from "./times.js";
import { ago, badge, facts, hasEnded, progress, waitsFor } from "./work.js";

const token = new URLSearchParams(location.search).get("token") ?? "";

const load = () => ask("GET", `handovers/${encodeURIComponent(token)}`);

function show({ handover, reports }) {
  put(byId("name"), said(handover.database));
  put(byId("answer"), answer(handover));
  put(byId("todo"), may("LOCK") && h("p", { class: "buttons" }, button(handover)));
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
      ["Handover ID", said(handover.token)],
    ]),
  );
  put(byId("reports"), reports.toReversed().map(report));
  byId("reports-part").hidden = !reports.length;
}

function answer(handover) {
  const { state, step } = handover;
  const where = !hasEnded(state) && step ? [" Step: ", said(step), "."] : "";
  const waits = handover.waitsFor.length ? [" Waiting for ", waitsFor(handover.waitsFor), "."] : "";
  return [h("p", {}, badge(state), where, waits), progress(handover), h("p", {}, said(handover.message))];
}

function report({ id, level, message, timeMs }) {
  const kind = { ERROR: "bad", WARN: "waits" }[level] ?? "";
  return h(
    "tr",
    { key: id },
    h("th", { scope: "row" }, wallMoment(timeMs)),
    h("td", { "data-label": "" }, kind && h("span", { class: `badge ${kind}` }, level.toLowerCase()), " ", said(message)),
  );
}

const button = (handover) =>
  h("button", { type: "button", class: "danger", onclick: () => remove(handover) }, "Delete…");

function remove(handover) {
  const what = hasEnded(handover.state)
    ? "Its reports will be deleted too. No database will be changed."
    : "It will be stopped. Unless its metadata are already loaded, the target gets its former content back.";
  const act = async () => {
    await ask("DELETE", `handovers/${encodeURIComponent(token)}`);
    tell(["The handover of ", said(handover.database), " was deleted."]);
    refresh();
  };
  dialog(["Delete the handover of ", said(handover.database), "?"], h("p", {}, what), "Delete", act, "danger");
}

const refresh = live(load, show, 1000);
