// The sessions page, which lists open sessions and can close them.

import { ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { dialog, live, may, tell } from "./frame.js";
import { clock, count, duration } from "./times.js";

const ROWS = 100;
const pages = ["0"];

const load = () => ask("GET", "sessions", { query: { after: pages.at(-1), limit: ROWS } });

function show({ sessions, next, clockMs }) {
  put(
    byId("rows"),
    sessions.map((session) => line(session, clockMs)),
  );
  byId("table").hidden = !sessions.length;
  byId("none").hidden = sessions.length > 0;
  byId("pages").hidden = pages.length === 1 && next === "0";
  byId("page").textContent = `Page ${count(pages.length)}`;
  byId("first").disabled = byId("previous").disabled = pages.length === 1;
  byId("next").disabled = next === "0";
  byId("next").onclick = () => navigate(() => pages.push(next));
}

function line(session, readAtMs) {
  const left = Number(readAtMs) + Number(session.leaseRemainingMs) - clock();
  const end = button(session);
  return h(
    "tr",
    { key: session.sessionId },
    h("th", { scope: "row" }, said(session.owner || session.identity || "somebody")),
    h("td", { "data-label": "Session" }, session.sessionId),
    h("td", { "data-label": "Locks held" }, count(session.holds)),
    h("td", { "data-label": "Waits" }, count(session.waiters)),
    h("td", { "data-label": "Ends unless kept alive" }, `in ${duration(left)}`),
    h("td", {}, may("LOCK") && end),
  );
}

const button = (session) => h("button", { type: "button", class: "danger", onclick: () => close(session) }, "End…");

function close(session) {
  const text = `Its ${count(session.holds)} locks are released at once, and its ${count(session.waiters)} waits end.`;
  const more = " First make sure that the program has stopped.";
  dialog(
    ["End the session of ", said(session.owner || "somebody"), "?"],
    h("p", {}, text, more),
    "End it",
    async () => {
      await ask("DELETE", `sessions/${session.sessionId}`);
      tell(["The session of ", said(session.owner || "somebody"), " has ended."]);
      reload();
    },
    "danger",
  );
}

const reload = live(load, show);

function navigate(change) {
  change();
  reload();
}

byId("previous").onclick = () => navigate(() => pages.pop());
byId("first").onclick = () => navigate(() => pages.splice(1));
