// The handover service's front page: a list of handovers, newest first, and a form for submitting one.

import { ask } from "./api.js";
import { byId, cell, h, said } from "./dom.js";
import { dialog, field, tell } from "./frame.js";
import { ago, currentStep, jobList, stateBadge, took, waitsFor } from "./work.js";

const ROWS = 50;
const MAIL = "lockd.mail";

const page = (token) => `handover?${new URLSearchParams({ token })}`;

async function load({ contact, release, state }, after) {
  const query = { contact, release, states: state, pageSize: ROWS, pageToken: after };
  const found = await ask("GET", "handovers", { query });
  return { rows: found.handovers, next: found.nextPageToken };
}

function line(handover) {
  return h(
    "tr",
    { key: handover.token },
    h("th", { scope: "row" }, h("a", { href: page(handover.token) }, said(handover.database))),
    cell("State", stateBadge(handover.state), stepOf(handover)),
    cell("Last message", waitsFor(handover) ?? said(handover.message)),
    cell("Contact", said(handover.contact)),
    cell("Submitted", ago(handover.createdMs)),
    cell("Duration", took(handover, handover.endedMs)),
  );
}

function stepOf(handover) {
  const step = currentStep(handover);
  const position = `step\u00a0${handover.steps.indexOf(step) + 1}\u00a0of\u00a0${handover.steps.length}`;
  return step && h("small", {}, `${step.name}, ${position}`);
}

const refresh = jobList(load, line, "No handovers have been submitted yet.");

function withPassword(uri, password) {
  const at = uri.lastIndexOf("@");
  return password && at > 0 ? `${uri.slice(0, at)}:${encodeURIComponent(password)}${uri.slice(at)}` : uri;
}

byId("submit").onclick = () => {
  const text = (name, props) => h("input", { name, spellcheck: "false", maxlength: 2000, ...props });
  const mail = localStorage.getItem(MAIL) ?? "";
  const fields = [
    field(
      "Source database",
      text("srcUri", { required: true, placeholder: "mysql://USER@HOST:3306/DATABASE", autocomplete: "off" }),
    ),
    field(
      "Source password",
      text("password", { type: "password", autocomplete: "off" }),
      "Optional. It is stored with the handover and never displayed.",
    ),
    field("Target", text("tgtUri", { autocomplete: "off" }), "Optional. The default is the staging server."),
    field("Your email address", text("contact", { type: "email", required: true, value: mail, autocomplete: "email" })),
    field("Comment", text("comment", { required: true }), "What has changed in this database."),
  ];
  dialog("Hand over a database", fields, "Submit", async ({ password, ...given }) => {
    const srcUri = withPassword(given.srcUri, password);
    const { handover } = await ask("POST", "handovers", { body: { ...given, srcUri }, timeoutMs: 120_000 });
    localStorage.setItem(MAIL, given.contact);
    tell([said(handover.database), " was accepted. The handover continues if you close this page."]);
    refresh();
  });
};
