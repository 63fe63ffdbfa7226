"""A backup taken under load restores into a new cluster with exactly the locks of one moment, and with higher fencing
tokens.
"""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from lockd_client import AsyncLockdClient, ClientClosed, Event, EventKind, QuotaBound
from tests.cli.command import run
from tests.support.backups import read
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.load import Load
from tests.support.workloads import mixed

HELD = 300
BACKUPS = 3  # one from each node
ENDS = (EventKind.RELEASED, EventKind.EXPIRED, EventKind.BROKEN)


@contextmanager
def witnessed(cluster: Cluster) -> Iterator[list[Event]]:
    """Yields a list to which a thread appends every event from now on."""
    seen: list[Event] = []
    with cluster.client() as client:
        feed = client.watch(from_revision=client.status().revision + 1)

        def listen() -> None:
            with suppress(ClientClosed):
                for event in feed:
                    seen.append(event)  # extend() would add nothing until the feed ends.

        thread = threading.Thread(target=listen, daemon=True)
        thread.start()
        yield seen
    thread.join(TIMEOUT_S)


def held_at(events: list[Event], revision: int) -> set[int]:
    held: set[int] = set()
    for event in events:
        if event.revision <= revision:
            if event.kind is EventKind.GRANTED:
                held.add(event.token)
            elif event.kind in ENDS:
                held.discard(event.token)
    return held


@pytest.mark.slow
def test_backup_taken_under_load_restores_to_a_working_cluster(tmp_path: Path):
    files = [tmp_path / f"{number}.backup" for number in range(BACKUPS)]
    with running(tmp_path / "old") as old, witnessed(old) as events, old.client() as client:
        client.set_quota(prefix="kept/", holds=HELD)
        kept = {f"kept/{number}": client.try_lock(f"kept/{number}", ttl=3600).token for number in range(HELD)}
        with Load(mixed(old.client, lambda: AsyncLockdClient(endpoints=old.endpoints()))) as load:
            for number, file in enumerate(files):
                load.wait_for_progress()
                result = run(old.nodes[number % 3 + 1].endpoint, "backup", str(file))
                assert result.exit_code == 0, result.stderr
            load.wait_for_progress()
            assert not load.failures
        last = max(event.token for event in events)
        newest = read(files[-1].read_bytes()).state.scalars.revision
        eventually(lambda: events[-1].revision >= newest)
    for file in files:
        state = read(file.read_bytes()).state
        assert set(state.holds) == held_at(events, state.scalars.revision)
        assert set(kept.values()) <= set(state.holds)

    new = Cluster(tmp_path / "new")
    with new:
        made = run(
            None, "restore", str(files[-1]), "--cluster", str(new.file), "--id", "2",
            "--data-dir", str(new.nodes[2].data), "--grace", "0", "-o", "json",
        )  # fmt: skip
        assert made.exit_code == 0, made.stderr
        new.start()
        new.wait_until_healthy()
        with new.client() as client:
            found = {holder.name: holder.token for holder in client.list("kept/")}
            assert found == kept
            assert [quota.holds for quota in client.list_quotas()] == [QuotaBound(most=HELD, used=HELD)]
            token = client.try_lock("something new", ttl=30).token
            assert token >= json.loads(made.stdout)["first_token"] > 1_000_000 * last
            assert not client.try_lock("kept/7", ttl=30).acquired
            assert client.renew(kept["kept/7"], ttl=60).renewed
            assert client.unlock(kept["kept/7"]).released
            assert client.try_lock("kept/7", ttl=30).token > token
