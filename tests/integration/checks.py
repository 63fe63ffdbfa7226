"""Helpers with which the scenarios check a cluster's locks and format their measurements."""

from collections.abc import Iterable, Mapping

from lockd_client import Holder
from tests.support.cluster import Cluster


def held_through(cluster: Cluster, id: int, prefix: str = "") -> dict[str, int]:
    """Returns the fencing token of every held lock by name, as listed through one node. The listing is linearizable."""
    with cluster.client(id) as client:
        return tokens_of(client.list(prefix))


def tokens_of(holders: Iterable[Holder]) -> dict[str, int]:
    return {holder.name: holder.token for holder in holders}


def check_holds(cluster: Cluster, expected: Mapping[str, int]) -> None:
    """Asserts that every node reports exactly these locks as held, with these fencing tokens."""
    for id in cluster.nodes:
        held = held_through(cluster, id)
        lost, new = expected.items() - held.items(), held.items() - expected.items()
        assert held == expected, f"through node {id}: lost {lost}, new {new}"


def milliseconds(seconds: float) -> str:
    return f"{1000 * seconds:.0f} ms"
