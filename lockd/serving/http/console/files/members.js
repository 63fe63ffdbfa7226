// Describes the cluster's members, from this node's status and the statuses that its peers have sent it.

/** Whether the cluster ignores a node, which then does not count towards the quorum although it is connected. */
const isIgnored = (node, id) =>
  node.problems.some(({ kind, nodeId }) => nodeId === id && ["foreign_node", "rolled_back"].includes(kind));

const learners = (node) => node.members.filter((member) => member.part === "LEARNS");

/** Returns a description of every voter and learner, including this node, sorted by ID. */
export function members(node) {
  const statusOf = (id) => node.diagnosis.nodes.find((each) => each.nodeId === id);
  const leader = statusOf(node.leaderId);
  const address = node.members.find((each) => each.nodeId === node.nodeId)?.address || location.hostname;
  // The peers are the other voters, so learners have to be added.
  const others = [...node.peers, ...learners(node).filter((each) => each.nodeId !== node.nodeId)];
  const all = [{ nodeId: node.nodeId, address, connected: true }, ...others].map((each) => {
    const id = each.nodeId;
    const isLearner = learners(node).some((learner) => learner.nodeId === id);
    const matched = Number(leader?.peers.find((peer) => peer.nodeId === id && peer.connected)?.matchIndex ?? 0);
    const isBehind = (leader ?? node).members.some((member) => member.nodeId === id && member.behind);
    return {
      id,
      address: each.address,
      http: each.httpAddress ?? "",
      role: isLearner ? "learner" : id === node.leaderId ? "leader" : (statusOf(id)?.role ?? "follower"),
      state: !each.connected ? "unreachable" : isIgnored(node, id) ? "ignored" : isBehind ? "behind" : "up",
      lag: matched ? Number(leader.lastLogIndex) - matched : null,
      status: statusOf(id),
    };
  });
  return all.sort((one, other) => one.id - other.id);
}

/** Returns how many voters there are, how many of them are up, and how many a quorum needs. */
export function quorum(node) {
  const voters = members(node).filter((each) => each.role !== "learner");
  return {
    voters: voters.length,
    up: voters.filter((each) => each.state === "up").length,
    needed: Math.floor(voters.length / 2) + 1,
    hasLearners: learners(node).length > 0,
  };
}
