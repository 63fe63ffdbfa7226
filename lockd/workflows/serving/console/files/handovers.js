// The first page: handovers, the newest first, and a form to submit one.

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
    h("td", { "data-label": "Last news" }, said(handover.message)),
    h("td", { "data-label": "Contact" }, said(handover.contact)),
    h("td", { "data-label": "Submitted" }, ago(handover.createdMs)),
  );
}

const [loadPage, showPage, begin] = paged(load, line, "No database was handed over yet.");

function show(found) {
  put(byId("summary"), counts(node.jobs));
  byId("submit").hidden = !may("LOCK");
  showPage(found, put);
}

const look = live(loadPage, show);
begin(look);

function withPassword(uri, password) {
  const at = uri.lastIndexOf("@");
  return password && at > 0 ? `${uri.slice(0, at)}:${encodeURIComponent(password)}${uri.slice(at)}` : uri;
}

byId("submit").onclick = () => {
  const text = (name, props) => h("input", { name, spellcheck: "false", maxlength: 2000, ...props });
  const mail = localStorage.getItem(MAIL) ?? "";
  const fields = [
    field(
      "Database",
      text("srcUri", { required: true, placeholder: "mysql://USER@HOST:3306/DATABASE", autocomplete: "off" }),
    ),
    field(
      "Password of that user",
      text("password", { type: "password", autocomplete: "off" }),
      "Empty: there is none. It is kept for the work, and shown nowhere.",
    ),
    field("To", text("tgtUri", { autocomplete: "off" }), "Empty: the staging server, under the same name."),
    field("Your mail address", text("contact", { type: "email", required: true, value: mail, autocomplete: "email" })),
    field("What is new", text("comment", { required: true })),
  ];
  dialog("Hand over a database", fields, "Hand it over", async ({ password, ...given }) => {
    const srcUri = withPassword(given.srcUri, password);
    const { handover } = await ask("POST", "handovers", { body: { ...given, srcUri }, silenceMs: 120_000 });
    localStorage.setItem(MAIL, given.contact);
    tell([said(handover.database), " is taken in. You may close this page: the work goes on."]);
    look();
  });
};
