// The cluster page, which shows the nodes as this node sees them.

import { badge } from "./badges.js";
import { byId, cell, facts, h, put, said, showItems, tableRow } from "./dom.js";
import { isBound, live, node } from "./frame.js";
import { sentence } from "./health.js";
import { members, quorum } from "./members.js";
import { bytes, count, duration, plural, preciseDuration, wallMoment } from "./times.js";

function show() {
  const { findings } = node.diagnosis;
  put(byId("answer"), answer());
  showItems("problems", findings.map(findingItem));
  put(byId("nodes"), members(node).map(nodeRow));
  put(byId("own"), facts(own()));
}

function findingItem({ about, what, advice }) {
  const label = badge("warn", about.replaceAll("_", " "));
  return h(
    "li",
    { class: "card finding" },
    h("p", {}, label, " ", h("strong", {}, sentence(what))),
    h("p", {}, advice),
  );
}

function answer() {
  const { up, voters, needed, hasLearners } = quorum(node);
  const summary = (state, text) => h("p", {}, h("strong", {}, `${state}: `), text);
  const noun = hasLearners ? "voter" : "node";
  const upText = `${up} of ${plural(voters, noun, `${noun}s`)} up`;
  if (!node.leaderId) return summary("No leader", `${upText}; a quorum requires ${needed}.`);
  const leader = `Node ${node.leaderId} is the leader.`;
  if (voters === 1) return summary(`Single ${noun}`, leader);
  const tolerates =
    up > needed ? `tolerates ${plural(up - needed, "failure", "failures")}` : "cannot tolerate a failure";
  const state = up < voters ? "Degraded" : node.diagnosis.findings.length ? "Available" : "Healthy";
  return summary(state, `${upText}, ${tolerates}. ${leader}`);
}

function nodeRow({ id, address, http, role, state, lag, status }) {
  const label = http ? h("a", { href: `${location.protocol}//${http}/ui/cluster` }, `Node ${id}`) : `Node ${id}`;
  const hasDisk = Number(status?.diskBytes) > 0;
  const expires = Number(status?.certificateExpiresMs ?? 0);
  return tableRow({ key: id }, [label, id === node.nodeId && " (this node)"], [
    cell("State", badge(state)),
    cell("Role", state === "up" && role),
    cell("Address", address),
    cell("Version", status?.version),
    cell("Lag", lag !== null && (lag <= 0 ? "none" : plural(lag, "entry", "entries"))),
    cell("Disk", hasDisk && `${bytes(status.diskFreeBytes)} of ${bytes(status.diskBytes)} free`),
    cell("Writes", hasDisk && (status.writeUs < 1000 ? "< 1\u00a0ms" : preciseDuration(status.writeUs / 1000))),
    cell("Certificate", status && (expires ? expiry(expires) : "no TLS")),
  ]);
}

const expiry = (unixMs) => (unixMs > Date.now() ? `expires in ${duration(unixMs - Date.now())}` : "expired");

const totals = () => [
  ["Sessions", count(node.sessions)],
  ["State size", `about ${bytes(node.stateBytes)} of ${bytes(node.stateBytesMax)}`],
  ["Request IDs kept", count(node.requestRecords)],
];

function own() {
  const refused = Object.entries(node.refused).sort(([one], [other]) => one.localeCompare(other));
  const expires = Number(node.certificateExpiresMs);
  return [
    ["Cluster ID", node.clusterId ? h("code", {}, node.clusterId) : "none yet"],
    ["Restored from", node.restoredFrom.length > 0 && h("code", {}, node.restoredFrom.join(", "))],
    ["Term", count(node.term)],
    ["Log", `entries ${count(node.firstLogIndex)} to ${count(node.lastLogIndex)}`],
    ["Applied index", count(node.appliedIndex)],
    ...(isBound() ? [] : totals()),
    ["Certificate", expires && `valid until ${wallMoment(expires)}`],
    ["Refused calls", refused.length > 0 && refused.map(([why, many]) => [said(why), `: ${count(many)}`, h("br")])],
  ];
}

live(() => {}, show); // The frame loads the status, which is all that this page shows.
