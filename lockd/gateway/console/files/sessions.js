// The sessions page, which lists open sessions and can close them.

import { ask } from "./api.js";
import { actionsCell, byId, cell, h, said, showTable, tableRow } from "./dom.js";
import { keepName, nameField, reasonField } from "./fields.js";
import { pager, searchForm } from "./forms.js";
import { button, dialog, isMine, live, may, tell } from "./frame.js";
import { pageUrl } from "./links.js";
import { duration, plural } from "./times.js";
import { stopSession } from "./unlocking.js";

const ROWS = 100;

const pages = pager(() => reload(), "0");
const wanted = searchForm(byId("search"), pages.restart);

const load = () => ask("GET", "sessions", { query: { ownerPart: wanted().owner, after: pages.cursor(), limit: ROWS } });

function show({ sessions, next }) {
  showTable(sessions.map(line), wanted().owner ? "No sessions match this search." : "No sessions are open.");
  pages.show(next, { isEmpty: !sessions.length });
}

function line(session) {
  const locks = (many, one, more, awaited) =>
    many
      ? h("a", { href: pageUrl("locks", { session: session.sessionId, awaited }) }, plural(many, one, more))
      : "none";
  return tableRow({ key: session.sessionId }, said(session.owner || session.identity || "someone"), [
    cell("Session", session.sessionId),
    cell("Holds", locks(session.holds, "lock", "locks")),
    cell("Waiting", locks(session.waiters, "request", "requests", "on")),
    cell("Expires in", duration(session.leaseRemainingMs)),
    actionsCell(may("LOCK") && isMine(session) && button("Close…", () => close(session), "danger")),
  ]);
}

function close(session) {
  const [locks, requests] = [plural(session.holds, "lock", "locks"), plural(session.waiters, "request", "requests")];
  const text = `This releases ${locks} and removes ${requests} from the queues.`;
  const more = " Work under those locks is told to stop first, and has until the end of the lease to confirm that.";
  const recorded = `Recorded with your name for ${may("ADMIN") ? "each of its locks" : "the work that is stopped"}.`;
  dialog(
    ["Close the session of ", said(session.owner || "someone"), "?"],
    [h("p", {}, text, more), reasonField(recorded), nameField()],
    "Close the session",
    async (given, { closed: cancelled, progress }) => {
      keepName(given.owner);
      const unconfirmed = await stopSession(session.sessionId, { ...given, force: may("ADMIN") }, progress, cancelled);
      if (cancelled.aborted) return tell("The session was not closed, but its work has been told to stop.", "failed");
      await ask("DELETE", `sessions/${session.sessionId}`);
      const closed = ["The session of ", said(session.owner || "someone"), " was closed."];
      if (unconfirmed) tell([closed, " It did not confirm that its work has stopped, so that may go on."], "failed");
      else tell(closed);
      reload();
    },
    "danger",
  );
}

const reload = live(load, show);
