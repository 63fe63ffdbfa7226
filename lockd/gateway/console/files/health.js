// The health bar at the top of every page. The node decides what is a problem, with the checks of `lockd doctor`.

import { h } from "./dom.js";
import { quorum } from "./members.js";
import { bytes, count, duration, plural } from "./times.js";

const FINDINGS_SHOWN = 2;

/** Turns the text of a finding into a sentence. */
export const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}${text.endsWith(".") ? "" : "."}`;

/** Returns the content of the health bar: the state of each check, followed by the first problems.
 *
 *  `consoleUrl` is the URL of lockd's console, if the bar is on a page of another service.
 */
export function health(node, consoleUrl = "") {
  const check = (name, text, isWell, page = "cluster") => checkItem(name, text, isWell, consoleUrl + page);
  const { findings, nodes } = node.diagnosis;
  const passes = (about) => !findings.some((each) => each.about === about);
  const { up, voters, needed } = quorum(node);
  const checks = [
    check("Nodes", `${up} of ${voters} up`, up === voters && passes("nodes")),
    check("Quorum", quorumText(node, up - needed), node.leaderId && (up > needed || up === voters)),
    check("Disks", diskText(nodes), passes("disks")),
    check("Quotas", quotaText(node.quotas), passes("quotas"), "quotas"),
    check("Certificates", certificateText(nodes), passes("certificates")),
    check("Doctor", findings.length ? plural(findings.length, "problem", "problems") : "no problems", !findings.length),
  ];
  const listsThemItself = location.pathname.endsWith("/cluster");
  return [h("ul", { class: "checks" }, checks), findings.length > 0 && !listsThemItself && problems(findings, consoleUrl)];
}

/** Returns one item of the health bar. */
export function checkItem(name, text, isWell, href) {
  const mark = h("span", { class: "mark", role: "img", "aria-label": isWell ? "Fine:" : "Problem:" });
  return h("li", { class: isWell ? "well" : "unwell" }, h("a", { href }, mark, h("b", {}, name), ` ${text}`));
}

function quorumText(node, spare) {
  if (spare < 0) return "lost";
  if (!node.leaderId) return "no leader";
  return spare ? `${plural(spare, "node", "nodes")} to spare` : "no node to spare";
}

function diskText(nodes) {
  const free = nodes.filter((each) => Number(each.diskBytes)).map((each) => Number(each.diskFreeBytes));
  return free.length ? `${bytes(Math.min(...free))} free` : "none, in memory";
}

/** Describes the quotas of a status, which lists only those that are nearly or completely used. */
function quotaText(quotas) {
  const isFull = (quota) =>
    [quota.holds, quota.waiters, quota.sessions, quota.runs].some((each) => each && each.used >= each.most);
  const full = quotas.filter(isFull).length;
  if (full) return `${count(full)} used up`;
  return quotas.length ? `${count(quotas.length)} nearly used up` : "within limits";
}

function certificateText(nodes) {
  const ends = nodes.map((each) => Number(each.certificateExpiresMs)).filter(Boolean);
  if (!ends.length) return "no TLS";
  const left = Math.min(...ends) - Date.now();
  return left > 0 ? `valid for ${duration(left)}` : "expired";
}

function problems(findings, consoleUrl) {
  const all = findings.length > FINDINGS_SHOWN ? `See all ${findings.length} problems` : "See what to do";
  const first = findings.slice(0, FINDINGS_SHOWN).map((each) => `${sentence(each.what)} `);
  return h("p", { class: "problems" }, first, h("a", { href: `${consoleUrl}cluster` }, all));
}
