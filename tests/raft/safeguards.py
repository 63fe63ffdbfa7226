"""Sets up simulated clusters for the tests of the safeguards against operators' mistakes."""

from lockd.machine.versions import IDENTITY
from lockd.raft.safeguards.problems import ProblemKind
from tests.raft.cluster import Cluster, Member

BEFORE = IDENTITY - 1
"""The machine version of the last release without cluster IDs."""


def started(size: int = 3, *, seed: int = 1, version: int = IDENTITY, locks: int = 3, **options: int) -> Cluster:
    cluster = Cluster(size, seed=seed, boot=False, **options)
    for member in cluster.members.values():
        member.machine_version = version
        member.boot()
    cluster.do(range(locks))
    cluster.settle()
    return cluster


def attach(member: Member, records: dict[bytes, bytes]) -> None:
    """Restarts a node on a copy of another data directory."""
    member.kill()
    member.lose_disk()
    member.disk.records = dict(records)
    member.boot()


def upgrade(cluster: Cluster) -> None:
    """Restarts each node with today's machine version, and waits for the cluster's ID."""
    for member in cluster.members.values():
        member.machine_version = IDENTITY
        attach(member, member.disk.records)
    cluster.until(lambda: all(ids(cluster)))
    cluster.run(1.5)


def ids(cluster: Cluster) -> set[str]:
    return {member.replica.cluster_id for member in cluster.alive}


def problems(member: Member) -> list[tuple[ProblemKind, int]]:
    return [(problem.kind, problem.node) for problem in member.replica.monitor.problems]
