// The handover service's front page: a list of handovers, newest first, and a form for submitting one.

import { ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { dialog, field, live, may, node, tell } from "./frame.js";
import { ago, badge, counts, paged, waitsFor } from "./work.js";

const ROWS = 50;
const MAIL = "lockd.mail";

const page = (token) => `handover?${new URLSearchParams({ token })}`;

async function load({ contact, release, state }, after) {
  const query = { contact, release, states: state, pageSize: ROWS, pageToken: after };
  const found = await ask("GET", "handovers", { query });
  return { rows: found.handovers, next: found.nextPageToken };
}

function line(handover) {
  const waits = handover.waitsFor.length ? [" for ", waitsFor(handover.waitsFor)] : "";
  return h(
    "tr",
    { key: handover.token },
    h("th", { scope: "row" }, h("a", { href: page(handover.token) }, said(handover.database))),
    h("td", { "data-label": "State" }, badge(handover.state), waits),
    h("td", { "data-label": "Last message" }, said(handover.message)),
    h("td", { "data-label": "Contact" }, said(handover.contact)),
    h("td", { "data-label": "Submitted" }, ago(handover.createdMs)),
  );
}

const [loadPage, showPage, begin] = paged(load, line, "No handovers have been submitted yet.");

function show(found) {
  put(byId("summary"), counts(node.jobs));
  byId("submit").hidden = !may("LOCK");
  showPage(found, put);
}

const refresh = live(loadPage, show);
begin(refresh);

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
