// The sessions page, which lists open sessions and can close them.

import { ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { dialog, live, may, tell } from "./frame.js";
import { clock, count, duration, plural } from "./times.js";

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
    h("th", { scope: "row" }, said(session.owner || session.identity || "someone")),
    h("td", { "data-label": "Session" }, session.sessionId),
    h("td", { "data-label": "Locks held" }, count(session.holds)),
    h("td", { "data-label": "Waiting" }, count(session.waiters)),
    h("td", { "data-label": "Expires in" }, duration(left)),
    h("td", {}, may("LOCK") && end),
  );
}

const button = (session) => h("button", { type: "button", class: "danger", onclick: () => close(session) }, "Close…");

function close(session) {
  const [locks, requests] = [plural(session.holds, "lock", "locks"), plural(session.waiters, "request", "requests")];
  const text = `This releases ${locks} immediately and removes ${requests} from the queues.`;
  const more = " First make sure that the program has stopped.";
  dialog(
    ["Close the session of ", said(session.owner || "someone"), "?"],
    h("p", {}, text, more),
    "Close the session",
    async () => {
      await ask("DELETE", `sessions/${session.sessionId}`);
      tell(["The session of ", said(session.owner || "someone"), " was closed."]);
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
