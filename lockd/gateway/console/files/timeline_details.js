// The timeline's panel. It describes the selected hold or wait, and who was in the way of a wait.

import { Problem, scan } from "./api.js";
import { gapsIn } from "./coverage.js";
import { buttonRow, byId, facts, gauge, h, hint, put, said } from "./dom.js";
import { button } from "./frame.js";
import { lockLink } from "./links.js";
import { modeOf } from "./modes.js";
import { chosen } from "./period.js";
import { extent, isWait, outcome, timelineOf } from "./spans.js";
import { briefMoment, count, fromUntil, plural, preciseDuration } from "./times.js";

const [ROWS, ROWS_MAX] = [5, 100];

const who = (span) => said(span.owner || "an unnamed owner");

/** Connects the panel. It calls `closed` when it closes, `zoom` with a period to show, and `blamed` with the holds that
 *  were in the way of the wait that it shows.
 */
export function detailsPanel({ closed, zoom, blamed }) {
  const panel = byId("details");
  let loading = null;

  function describe(span) {
    const { from, until } = extent(span);
    const what = isWait(span)
      ? [` waited ${preciseDuration(span.durationMs)} for `, lockLink(span.name, chosen())]
      : [" held ", lockLink(span.name, chosen()), ` for ${preciseDuration(span.durationMs)}`];
    put(byId("details-title"), who(span), what);
    const others = span.otherNames > 0 && `, with ${plural(span.otherNames, "other lock", "other locks")}`;
    const list = facts([
      ["When", fromUntil(from, until, true)],
      ["Outcome", outcome(span)],
      ["Turned away", span.refused > 0 && `${plural(span.refused, "attempt", "attempts")} in this period`],
      ["Without a leader", span.outageMs > 0 && preciseDuration(span.outageMs)],
      ["Reason", span.reason && said(span.reason)],
      ["Mode", [modeOf(span), others]],
      ["Identity", span.identity && said(span.identity)],
      ["Fencing token", span.token !== "0" && span.token],
    ]);
    const context = h("a", { href: timelineOf(span) }, "Everyone who used this lock then");
    const zoomButton = button("Zoom to this", () => zoom({ from, until }));
    put(byId("details-facts"), h("dl", {}, list), buttonRow(zoomButton, context));
  }

  /** Shows a span. For a wait, its `kind`, `name`, `owner` and `beganMs` are enough. */
  async function show(span, limit = ROWS) {
    loading?.abort();
    const { signal } = (loading = new AbortController());
    panel.hidden = false;
    blamed([]);
    if (span.end) describe(span);
    else put(byId("details-title"), who(span), " waited for ", lockLink(span.name, chosen()));
    byId("blockers-part").hidden = !isWait(span);
    if (!isWait(span)) return;
    put(byId("blockers"), hint("Looking it up…"));
    try {
      const found = await scan(
        "blockers",
        { name: span.name, owner: span.owner, beganMs: span.beganMs, limit },
        signal,
      );
      if (signal.aborted) return;
      if (!found.wait) return put(byId("blockers"), hint("This wait is no longer in the history."));
      describe(found.wait);
      blamed(found.holders);
      put(byId("blockers"), blockers(found, limit < ROWS_MAX && (() => show(found.wait, ROWS_MAX))));
    } catch (problem) {
      if (!(problem instanceof Problem)) throw problem;
      if (!signal.aborted)
        put(
          byId("blockers"),
          hint(
            `${problem.message}. `,
            button("Retry", () => show(span, limit), "quiet"),
          ),
        );
    }
  }

  function close() {
    if (panel.hidden) return;
    loading?.abort();
    blamed([]);
    closed();
    panel.hidden = true;
  }

  byId("close").onclick = close;
  return { show, close, isOpen: () => !panel.hidden };
}

function blockers({ wait, holders, totalHolders, ahead, totalAhead, unattributedMs, coverage }, showMore) {
  const isCut = totalHolders > holders.length || totalAhead > ahead.length;
  const more = showMore
    ? button("Show more", showMore, "quiet")
    : h("a", { href: timelineOf(wait) }, "See them all on the timeline");
  const queue = ahead.map((each, index) => [index ? ", " : ": ", h("a", { href: timelineOf(each) }, who(each))]);
  const unknown = unattributedMs - wait.outageMs;
  return [
    holders.length > 0 &&
      h(
        "ol",
        { class: "lines" },
        holders.map((each) => blocker(each, wait)),
      ),
    ahead.length > 0 &&
      hint(
        `${plural(totalAhead, "request was", "requests were")} ahead in the queue`,
        queue,
        totalAhead > ahead.length ? ", …" : ".",
      ),
    isCut && hint(totalHolders > holders.length && `${count(totalHolders)} holds were in the way. `, more),
    wait.outageMs > 0 && hint(`For ${preciseDuration(wait.outageMs)} the cluster had no leader.`),
    (unknown > 0 || !holders.length) &&
      hint(`For ${preciseDuration(unknown)} no holder is known, for example during a lock delay.`),
    !coverage.complete && hint(`The history of this wait is incomplete. ${gapsIn(coverage)}`),
  ];
}

function blocker(hold, wait) {
  const held = [
    "held ",
    said(hold.name),
    hold.tree && " (tree)",
    ` for ${preciseDuration(hold.durationMs)} from ${briefMoment(hold.beganUnixMs)}`,
  ];
  return h(
    "li",
    {},
    h(
      "div",
      {},
      h("a", { href: timelineOf(hold) }, who(hold)),
      h("small", {}, held),
      hold.reason && h("small", {}, said(hold.reason)),
    ),
    h(
      "span",
      { class: "figure" },
      h("b", {}, preciseDuration(hold.causedWaitMs)),
      gauge(hold.causedWaitMs / wait.durationMs, "waits"),
    ),
  );
}
