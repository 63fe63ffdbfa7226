// Adapts the shared page frame to a lockd node. The workflow services have a module with the same exports.

import { ask } from "./api.js";
import { ELECTION_MS } from "./coverage.js";
import { h } from "./dom.js";

/** The subject of the sentence that asks for an access token. */
export const ASKS = "This cluster";

export { health } from "./health.js";

let hadLeader = true;

/** Returns this node's status, with the diagnosis of the whole cluster in the extra field `diagnosis`. */
export async function status() {
  let diagnosis = await ask("GET", "diagnosis");
  if (hadLeader && !diagnosis.nodes[0].leaderId) {
    // Give an ordinary election time to finish before raising the alarm.
    await new Promise((resolve) => setTimeout(resolve, ELECTION_MS));
    diagnosis = await ask("GET", "diagnosis");
  }
  hadLeader = Boolean(diagnosis.nodes[0].leaderId);
  return { ...diagnosis.nodes[0], diagnosis };
}

/** Returns the header's link to this node. */
export const whose = (node) => h("a", { href: "cluster" }, `Node ${node.nodeId}`);

/** Returns a warning if the node responds but the cluster cannot serve, or null if it is healthy. */
export function uneasy(node) {
  if (node.leaderId) return null;
  return [
    h("strong", { role: "alert" }, "The cluster has no leader."),
    " Locks stay held, but none can be acquired or released until a quorum of nodes is up. ",
    h("a", { href: "cluster" }, "View the nodes"),
  ];
}

/** Returns links to this page on the other nodes. `node` is null if this node has never responded. */
export function elsewhere(node) {
  const peers = (node?.peers ?? []).filter((peer) => peer.httpAddress);
  const page = location.pathname.split("/").pop(); // The links go to the nodes directly, without a proxy's prefix.
  const links = peers.map((peer) => {
    const href = `${location.protocol}//${peer.httpAddress}/ui/${page}${location.search}`;
    return [" ", h("a", { href }, `Node ${peer.nodeId}`)];
  });
  return ["You can try the console of another node. ", h("span", {}, links)];
}
