// The handover service's front page: a list of handovers, newest first, and a form for submitting one.

import { ask } from "./api.js";
import { blockerLink, loadBlockers } from "./blockers.js";
import { byId, cell, h, said } from "./dom.js";
import { dialog, field, tell } from "./frame.js";
import { currentStep, excerpt, jobList, stateBadge, submitted, waitsFor } from "./work.js";

const ROWS = 50;
const MAIL = "lockd.mail";

const page = (token) => `handover?${new URLSearchParams({ token })}`;

async function load({ contact, release, state }, after) {
  const query = { contact, release, states: state, pageSize: ROWS, pageToken: after };
  const found = await ask("GET", "handovers", { query });
  await loadBlockers(found.handovers);
  return { rows: found.handovers, next: found.nextPageToken };
}

function line(handover) {
  const link = h("a", { href: page(handover.token) }, said(handover.database));
  return h(
    "tr",
    { key: handover.token },
    h("th", { scope: "row" }, link, h("small", {}, said(handover.contact))),
    cell("State", stateBadge(handover.state), stepOf(handover)),
    cell("Last message", waitsFor(handover, blockerLink) ?? excerpt(handover.message)),
    cell("Submitted", submitted(handover, handover.endedMs)),
  );
}

function stepOf(handover) {
  const step = currentStep(handover);
  const done = h("span", { title: "stages done" }, `${handover.progressComplete}/${handover.progressTotal}`);
  return step && h("small", {}, `${step.name}, `, done);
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
