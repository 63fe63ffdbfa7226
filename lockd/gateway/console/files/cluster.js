// The cluster page, which shows the nodes as this node sees them.

import { metrics } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { isBound, live, node } from "./frame.js";
import { series } from "./chart.js";
import { count, duration, plural, wallMoment } from "./times.js";

const POLL_MS = 2000;

const CHARTS = [
  series("Locks granted per second", (seen) => [seen.granted, performance.now() / 1000]),
  series("Mean wait time", (seen) => [seen.waitedS, seen.waits], " s"),
  series("Locks held", () => Number(node.heldLocks)),
  series("Requests waiting", () => Number(node.waiters)),
];

/** Sums the samples of a metric whose labels contain `label`. */
function sum(text, metric, label = "") {
  const rows = text.split("\n").filter((row) => /^\w+/.exec(row)?.[0] === metric && row.includes(label));
  return rows.reduce((total, row) => total + Number(row.slice(row.lastIndexOf(" "))), 0);
}

async function load() {
  const text = await metrics();
  return {
    granted: sum(text, "lockd_lock_events_total", 'event="granted"'),
    waitedS: sum(text, "lockd_lock_wait_seconds_sum"),
    waits: sum(text, "lockd_lock_wait_seconds_count"),
  };
}

let drawn = null;

function show(seen) {
  put(byId("answer"), answer());
  const problems = node.problems ?? [];
  byId("problems-part").hidden = !problems.length;
  put(byId("problems"), problems.map(problemItem));
  put(byId("nodes"), nodes().map(nodeRow));
  byId("lag").textContent =
    isLeader() || !node.leaderId ? "" : `Node ${node.leaderId} is the leader. Its page shows each follower's lag.`;
  put(byId("own"), own());
  byId("charts-part").hidden = isBound();
  if (seen !== drawn) for (const chart of CHARTS) chart.add(seen);
  drawn = seen;
  put(
    byId("charts"),
    CHARTS.map((chart) => chart.drawn()),
  );
}

function problemItem({ kind, nodeId, message }) {
  const label = h("span", { class: "badge bad" }, `Node ${nodeId}: ${kind.replaceAll("_", " ")}`);
  return h("li", { class: "card" }, label, h("p", {}, message));
}

const isLeader = () => node.leaderId === node.nodeId;

/** Whether the cluster ignores a node, which then does not count towards the quorum although it is connected. */
const isIgnored = (id) =>
  (node.problems ?? []).some(({ kind, nodeId }) => nodeId === id && ["foreign_node", "rolled_back"].includes(kind));

const learners = () => (node.members ?? []).filter((member) => member.part === "LEARNS");
const isLearner = (id) => learners().some((member) => member.nodeId === id);

/** Returns a description of every node, including this one, sorted by ID. */
function nodes() {
  const here = { id: node.nodeId, address: location.hostname, http: "", isHere: true, isUp: true, lag: null };
  // The peers are the other voters, so learners have to be added. Status has no lag for them.
  const otherLearners = learners().filter((member) => member.nodeId !== node.nodeId);
  const others = [...node.peers, ...otherLearners].map((peer) => ({
    id: peer.nodeId,
    address: peer.address,
    http: peer.httpAddress ?? "",
    isHere: false,
    isUp: peer.connected,
    lag: isLeader() && peer.connected && peer.matchIndex ? Number(node.lastLogIndex) - Number(peer.matchIndex) : null,
  }));
  return [here, ...others].sort((one, other) => one.id - other.id);
}

function answer() {
  const all = nodes().filter((each) => !isLearner(each.id));
  const up = all.filter((each) => each.isUp && !isIgnored(each.id)).length;
  const quorum = Math.floor(all.length / 2) + 1;
  const summary = (state, text) => h("p", {}, h("strong", {}, `${state}: `), text);
  const noun = learners().length ? "voter" : "node";
  const upText = `${up} of ${plural(all.length, noun, `${noun}s`)} up`;
  if (!node.leaderId) return summary("No leader", `${upText}; a quorum requires ${quorum}.`);
  const leader = `Node ${node.leaderId} is the leader.`;
  if (all.length === 1) return summary(`Single ${noun}`, leader);
  const tolerates =
    up > quorum ? `tolerates ${plural(up - quorum, "failure", "failures")}` : "cannot tolerate a failure";
  return summary(up === all.length ? "Healthy" : "Degraded", `${upText}, ${tolerates}. ${leader}`);
}

function nodeRow({ id, address, http, isHere, isUp, lag }) {
  const role = isLearner(id) ? "learner" : isHere ? node.role : id === node.leaderId ? "leader" : "follower";
  const works = isUp && !isIgnored(id);
  const state = works ? "up" : isUp ? "ignored" : "unreachable";
  const label = http ? h("a", { href: `${location.protocol}//${http}/ui/cluster` }, `Node ${id}`) : `Node ${id}`;
  return h(
    "tr",
    { key: id },
    h("th", { scope: "row" }, label, isHere && " (this node)"),
    h("td", { "data-label": "State" }, h("span", { class: `badge ${works ? "good" : "bad"}` }, state)),
    h("td", { "data-label": "Role" }, works ? role : ""),
    h("td", { "data-label": "Address" }, address),
    h("td", { "data-label": "Lag" }, lag === null ? "" : lag <= 0 ? "none" : plural(lag, "entry", "entries")),
  );
}

const megabytes = (bytes) => count(Math.ceil(Number(bytes) / 1e6));

const row = (label, value) => [h("dt", {}, label), h("dd", {}, value)];

function totals() {
  return [
    row("Sessions", count(node.sessions)),
    row("State size", `about ${megabytes(node.stateBytes)} of ${megabytes(node.stateBytesMax)} MB`),
    row("Request IDs kept", count(node.requestRecords)),
  ];
}

function own() {
  const refused = Object.entries(node.refused).sort(([one], [other]) => one.localeCompare(other));
  const expires = Number(node.certificateExpiresMs ?? 0);
  return [
    row("Cluster ID", node.clusterId ? h("code", {}, node.clusterId) : "none yet"),
    node.restoredFrom?.length ? row("Restored from", h("code", {}, node.restoredFrom.join(", "))) : [],
    row("Version", node.version),
    row("Term", count(node.term)),
    row("Log", `entries ${count(node.firstLogIndex)} to ${count(node.lastLogIndex)}`),
    row("Applied index", count(node.appliedIndex)),
    isBound() ? [] : totals(),
    expires ? row("Certificate", `expires ${wallMoment(expires)} (in ${duration(expires - Date.now())})`) : [],
    refused.length
      ? row(
          "Refused calls",
          refused.map(([why, many]) => [said(why), `: ${count(many)}`, h("br")]),
        )
      : [],
  ];
}

live(load, show, POLL_MS);
