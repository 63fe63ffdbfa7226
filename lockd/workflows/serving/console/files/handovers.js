// The handover service's front page: a list of handovers, newest first, and a form for submitting one.

import { ask, refusal } from "./api.js";
import { badge } from "./badges.js";
import { blockerLink, loadBlockers } from "./blockers.js";
import { byId, cell, exactInput, h, hint, put, said, tableRow } from "./dom.js";
import { dialog, field, live, node, tell } from "./frame.js";
import { plural } from "./times.js";
import { currentStep, excerpt, jobList, stateBadge, submitJob, submitted, waitsFor } from "./work.js";

const ROWS = 50;
const MAIL = "lockd.mail";

let overlaps = {}; // The number of event jobs that each handover has overlapped, by its ID.

const page = (token) => `handover?${new URLSearchParams({ token })}`;

/** Reduces a file's name or a URI to the database's name. A species' name keeps its punctuation: "E. coli str. B/r". */
function namePart(text) {
  const file = /([^/]+)\.(db|sqlite3?)$/i.exec(text);
  return file ? file[1] : text.replace(/^\S*\/(.*\/)?|(?<=_\w+)[.?][^/]*$/g, "") || text;
}

async function load({ state, database, ...filters }, after) {
  const query = { ...filters, databaseContains: namePart(database), states: state, pageSize: ROWS, pageToken: after };
  const found = await ask("GET", "handovers", { query });
  await loadBlockers(found.handovers);
  return { rows: found.handovers, next: found.nextPageToken };
}

function line(handover) {
  const link = h("a", { href: page(handover.token) }, said(handover.database));
  return tableRow({ key: handover.token }, [link, h("small", {}, said(handover.contact))], [
    cell("State", stateBadge(handover.state), stepOf(handover)),
    cell("Last message", waitsFor(handover, blockerLink) ?? excerpt(handover.summary), overlapOf(handover)),
    cell("Submitted", submitted(handover, handover.endedMs)),
  ]);
}

function stepOf(handover) {
  const step = currentStep(handover);
  const done = h("span", { title: "stages done" }, `${handover.progressComplete}/${handover.progressTotal}`);
  return step && h("small", {}, `${step.name}, `, done);
}

function overlapOf({ token }) {
  if (!Object.hasOwn(overlaps, token)) return null;
  return h("small", {}, badge("warn", `overlapped ${plural(overlaps[token], "job", "jobs")}`));
}

function showOverlaps({ jobs, missing }) {
  overlaps = missing ? { ...overlaps, ...jobs } : jobs;
  put(byId("overlaps"), Boolean(missing) && hint("Overlapped jobs may be missing here: ", said(missing)));
}

const refresh = jobList(load, line, "No handovers have been submitted yet.");

// These are loaded separately, so that a slow event service does not hold up the list.
live(() => ask("GET", "overlaps"), showOverlaps, 2000, { ticks: false, asksOthers: true });

/** Puts a password after the user of a URI. Anywhere else, as in a path with an @, the service would show it. */
function withPassword(uri, password) {
  if (!password) return uri;
  const [, user, rest] = /^([\w+]+:\/\/[^:/]+)(@[^@]*)$/.exec(uri) ?? [];
  if (user) return `${user}:${encodeURIComponent(password)}${rest}`;
  throw refusal("“Source password” must be empty, unless the source has the form mysql://USER@HOST/DATABASE.");
}

byId("submit").onclick = () => {
  const mail = { type: "email", required: true, value: localStorage.getItem(MAIL) ?? "", autocomplete: "email" };
  const fields = [
    field(
      "Source database",
      exactInput("srcUri", { required: true }),
      "mysql://USER@HOST:3306/DATABASE, or sqlite:////FOLDER/DATABASE.db for a file on the service's host.",
    ),
    field(
      "Source password",
      exactInput("password", { type: "password" }),
      "Optional. It is stored with the handover and never displayed.",
    ),
    field("Target", exactInput("tgtUri", { required: !node.hasStaging }), [
      node.hasStaging ? "Optional. The default is the staging server. " : "Required, as there is no staging server. ",
      "mysql://USER:PASSWORD@HOST:3306/ or sqlite:////FOLDER/",
    ]),
    field("Your email address", exactInput("contact", mail)),
    field("Comment", exactInput("comment", { required: true }), "What has changed in this database."),
  ];
  dialog("Hand over a database", fields, "Submit", async ({ password, ...given }, { id }) => {
    const body = { ...given, srcUri: withPassword(given.srcUri, password), token: id };
    const { handover, existed } = await submitJob("handovers", body, 120_000);
    localStorage.setItem(MAIL, given.contact);
    const outcome = existed ? " had already been accepted, and was not submitted again." : " was accepted.";
    tell([said(handover.database), outcome, " The handover continues if you close this page."]);
    refresh();
  });
};
