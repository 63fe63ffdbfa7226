// What these pages are of: a node of lockd. Pages of other services have a module of the same name.

import { ask } from "./api.js";
import { h } from "./dom.js";

/** Who wants to know who somebody is. */
export const ASKS = "This cluster";

export const SILENT = "This node does not answer";

export const status = () => ask("GET", "status");

/** A link to where one is. */
export const whose = (node) => h("a", { href: "cluster" }, `Node ${node.nodeId}`);

/** What is wrong though the node answers; null: nothing. */
export function uneasy(node) {
  if (node.leaderId) return null;
  return [
    h("strong", { role: "alert" }, "The cluster has no leader now."),
    " Locks stay held, but none can be taken or released until a majority of the nodes runs. ",
    h("a", { href: "cluster" }, "Look at the nodes"),
  ];
}

/** Links to the same page on other nodes, where they are known. node: null where none has answered yet. */
export function elsewhere(node) {
  const places = (node?.peers ?? []).filter((peer) => peer.httpAddress);
  const page = location.pathname.split("/").pop(); // The links go to the nodes directly, without a proxy's prefix.
  const links = places.map((peer) => {
    const href = `${location.protocol}//${peer.httpAddress}/ui/${page}${location.search}`;
    return [" ", h("a", { href }, `Node ${peer.nodeId}`)];
  });
  return ["Meanwhile, the other nodes may serve the same pages. ", h("span", {}, links)];
}
