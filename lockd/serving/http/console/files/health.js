// The health bar at the top of every page. The node decides what is a problem, with the checks of `lockd doctor`.

import { h } from "./dom.js";
import { quorum } from "./members.js";
import { bytes, count, duration, plural } from "./times.js";

const FINDINGS_SHOWN = 2;

/** Turns the text of a finding into a sentence. */
export const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}${text.endsWith(".") ? "" : "."}`;

/** Whether the node has found slow "disks" or "links". */
const isSlow = (node, parts) =>
  node.diagnosis.findings.some(({ about, what }) => about === parts && /\bslow\b/.test(what));

/** Returns the content of the health bar: the state of each check, followed by the first problems.
 *
 *  `consoleUrl` is the URL of lockd's console, if the bar is on a page of another service.
 */
export function health(node, consoleUrl = "") {
  const { findings, nodes, jobs } = node.diagnosis;
  /** Returns an item. A finding on its subject makes it a problem, however good its own figure is. */
  function check(name, [text, level], page = "cluster") {
    const isFlagged = level !== "bad" && findings.some((each) => each.about === name.toLowerCase());
    return checkItem(name, text, isFlagged ? "unwell" : level, consoleUrl + page);
  }
  const { up, voters, needed } = quorum(node);
  const jobStates = ["overdue", "failed"].filter((state) => jobs?.[state]);
  const jobTrouble = jobStates.map((state) => `${count(jobs[state])} ${state}`).join(", ");
  const noFindings = jobTrouble ? "no other problems" : "no problems";
  const doctor = findings.length ? [plural(findings.length, "problem", "problems"), "unwell"] : [noFindings, "well"];
  const checks = [
    check("Nodes", [`${up} of ${voters} up`, up === voters ? "well" : "bad"]),
    check("Quorum", quorumState(node, up - needed, up === voters)),
    check("Disks", isSlow(node, "disks") ? ["slow", "unwell"] : diskState(nodes)),
    isSlow(node, "links") && check("Links", ["slow", "unwell"]),
    check("Quotas", quotaState(node.quotas), "quotas"),
    check("Certificates", certificateState(nodes)),
    jobStates.length > 0 && check("Jobs", [jobTrouble, "bad"], "jobs"),
    jobs?.paused > 0 && !jobStates.length && check("Jobs", [`${count(jobs.paused)} paused`, "off"], "jobs"),
    check("Doctor", doctor),
  ];
  const listsThemItself = location.pathname.endsWith("/cluster");
  return [h("ul", { class: "checks" }, checks), findings.length > 0 && !listsThemItself && problems(findings, consoleUrl)];
}

/** The levels of an item, with their names for screen readers. "off" means that something is not configured, or paused. */
const LEVELS = { well: "Fine:", off: "Note:", unwell: "Problem:", bad: "Problem:" };

/** Returns one item of the health bar. */
export function checkItem(name, text, level, href) {
  const mark = h("span", { class: "mark", role: "img", "aria-label": LEVELS[level] });
  return h("li", { class: level }, h("a", { href }, mark, h("b", {}, name), ` ${text}`));
}

// Each of the following functions returns the text and the level of an item.

function quorumState(node, spare, areAllUp) {
  if (spare < 0) return ["lost", "bad"];
  if (!node.leaderId) return ["no leader", "bad"];
  if (!spare) return ["no node to spare", areAllUp ? "off" : "unwell"];
  return [`${plural(spare, "node", "nodes")} to spare`, "well"];
}

function diskState(nodes) {
  const free = nodes.filter((each) => Number(each.diskBytes)).map((each) => Number(each.diskFreeBytes));
  return free.length ? [`${bytes(Math.min(...free))} free`, "well"] : ["none, in memory", "off"];
}

/** Describes the quotas of a status, which lists only those that are nearly or completely used. */
function quotaState(quotas) {
  const isFull = (quota) =>
    [quota.holds, quota.waiters, quota.sessions, quota.runs].some((each) => each && each.used >= each.most);
  const full = quotas.filter(isFull).length;
  if (full) return [`${count(full)} used up`, "bad"];
  return quotas.length ? [`${count(quotas.length)} nearly used up`, "unwell"] : ["within limits", "well"];
}

function certificateState(nodes) {
  const ends = nodes.map((each) => Number(each.certificateExpiresMs)).filter(Boolean);
  if (!ends.length) return ["no TLS", "off"];
  const left = Math.min(...ends) - Date.now();
  return left > 0 ? [`valid for ${duration(left)}`, "well"] : ["expired", "bad"];
}

function problems(findings, consoleUrl) {
  const all = findings.length > FINDINGS_SHOWN ? `See all ${findings.length} problems` : "See what to do";
  const first = findings.slice(0, FINDINGS_SHOWN).map((each) => `${sentence(each.what)} `);
  return h("p", { class: "problems" }, first, h("a", { href: `${consoleUrl}cluster` }, all));
}
