"""Changes the membership of a simulated cluster."""

from lockd.machine import commands as c
from lockd.machine.outcomes import MemberChanged
from lockd.machine.tables import LEARNER
from tests.raft.cluster import Cluster, Member


def ask(cluster: Cluster, part: int, node: int, through: Member | None = None) -> str:
    """Requests a change, retrying temporary refusals. Returns the reason for a refusal, or an empty string."""
    while True:
        proposal = (through or cluster.leader).propose(lambda call: c.ChangeMember(call=call, part=part, node=node))
        cluster.until(lambda done=proposal: done.outcome is not None)  # type: ignore[misc]
        assert isinstance(proposal.outcome, MemberChanged)
        if not proposal.outcome.is_passing:
            return proposal.outcome.refused
        cluster.run(0.05)


def voters(cluster: Cluster) -> list[int]:
    return sorted(cluster.leader.replica.members.config.voters)


def waiting(cluster: Cluster) -> list[int]:
    return cluster.leader.replica.members.waiting


def start(cluster: Cluster, *nodes: int) -> None:
    """Starts new nodes whose cluster.yml names every node."""
    for node in nodes:
        cluster.members[node] = Member(cluster, node)
    for node in nodes:
        cluster.members[node].boot()


def restart(member: Member) -> None:
    """Restarts a node with a cluster.yml that names every node."""
    member.kill()
    member.boot()


def grown(size: int = 3) -> Cluster:
    """Returns a cluster of this size whose log lists its members."""
    cluster = Cluster(1)
    cluster.do(range(3))
    start(cluster, *range(2, size + 1))
    restart(cluster.members[1])
    cluster.until(lambda: waiting(cluster) == list(range(2, size + 1)))
    for node in range(2, size + 1):
        assert ask(cluster, LEARNER, node) == ""
    cluster.until(
        lambda: voters(cluster) == list(range(1, size + 1)) and not cluster.leader.replica.members.is_unsettled
    )
    return cluster
