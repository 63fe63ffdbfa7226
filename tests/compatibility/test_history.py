"""The history survives upgrades, downgrades and the replacement of nodes, in a cluster with a release's real code."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.compatibility.released import as_released
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.long("runs an older release")

BEFORE = "aa2acb3"
"""A release that keeps all rows alike."""

COMPACT_ENTRIES = 100


def traffic(cluster: Cluster, culprit: str) -> None:
    """Causes one wait, and then enough entries that a node without data needs a snapshot."""
    with cluster.client(timeout=TIMEOUT_S) as client, ThreadPoolExecutor() as pool:

        def hold(name: str) -> None:
            with client.lock(name, 600):
                pass

        with client.lock("db/orders", 600, owner=culprit):
            waiter = pool.submit(hold, "db/orders")
            eventually(lambda: client.get("db/orders").waiters)
        waiter.result()
        for number in range(COMPACT_ENTRIES + 20):
            hold(f"shop/{number}")
    cluster.wait_until_caught_up()


def known_to(cluster: Cluster, id: int) -> tuple[object, ...]:
    with cluster.client(id, timeout=TIMEOUT_S) as client:
        history, report = client.history(prefix="", limit=1_000), client.report()
    entries = [(each.name, each.token, each.owner, each.waited, each.lasted) for each in history.entries]
    return sorted(each.owner for each in report.holders), report.totals.holds, history.complete_since, entries


def test_old_and_new_nodes_keep_and_exchange_the_whole_history(tmp_path: Path, code_of: Callable[[str], Path]) -> None:
    code, released = as_released(code_of(BEFORE)), {1, 2, 3}
    settings = {"compact_entries": COMPACT_ENTRIES}
    with Cluster(tmp_path, settings=settings, under=lambda id: code if id in released else []) as cluster:

        def change(id: int, *, to_released: bool, replaces: bool = False) -> None:
            expected = known_to(cluster, cluster.others(id)[-1])
            cluster.stop(id)
            (released.add if to_released else released.discard)(id)
            if replaces:
                cluster.empty_data_directory(id)
            cluster.start(id)
            cluster.wait_until_healthy()
            if replaces:
                cluster.wait_for_log(id, "history fetched")
            eventually(lambda: known_to(cluster, id) == expected)

        cluster.start()
        cluster.wait_until_healthy()
        traffic(cluster, "first")
        change(1, to_released=False, replaces=True)
        change(2, to_released=False)
        traffic(cluster, "second")
        change(2, to_released=True)
        traffic(cluster, "third")
        change(2, to_released=False)
        change(3, to_released=True, replaces=True)
        assert known_to(cluster, 3)[:3] == (["first", "second", "third"], 3 * (COMPACT_ENTRIES + 22), None)
