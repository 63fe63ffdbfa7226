"""Checks on real nodes that no hold loses its lock delay to an outage that is just longer than its TTL."""

import signal
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from lockd_client import EventKind, Lock, LockdClient, LockLost, Session, Tree
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S, eventually

TTL_S, DELAY_S = 5, 60


def take_every_kind(client: LockdClient, session: Session, prefix: str) -> list[Lock]:
    """Acquires one hold of each kind, with a lock delay."""
    own: dict[str, Any] = {"ttl": TTL_S, "lock_delay": DELAY_S}
    in_session: dict[str, Any] = {"session": session, "lock_delay": DELAY_S}
    locks = [
        client.lock(f"{prefix}/re-entrant", reentrant=True, **own),
        client.run_lock(f"{prefix}/run", "v1", **own),
        client.take_over(client.try_lock(f"{prefix}/taken over", ttl=600).token, **own),
    ]
    for start, how in (f"{prefix}/alone", own), (f"{prefix}/session", in_session):
        locks += [
            client.lock(f"{start}/exclusive", **how),
            client.lock(f"{start}/shared", shared=True, **how),
            client.semaphore(f"{start}/slots", slots=2, **how),
            client.lock_all([f"{start}/set", f"{start}/set 2"], **how),
            client.lock_all([Tree(f"{start}/tree/")], **how),
            client.lock(f"{start}/converted", shared=True, **how),
        ]
    for lock in locks:
        assert lock.acquire()
        if lock.names[0][0].endswith("converted"):
            assert lock.upgrade()
    return locks


@pytest.mark.slow
def test_every_kind_of_hold_gets_its_lock_delay_after_an_outage(tmp_path: Path):
    """Half of the holders release their lost locks at once, and the others are still working."""
    with running(tmp_path) as cluster, cluster.client(timeout=TIMEOUT_S) as client:
        with client.open_session(ttl=TTL_S) as session:
            released, kept = (take_every_kind(client, session, prefix) for prefix in ("released", "kept"))
            names = [name for lock in (*released, *kept) for name, _ in lock.names]
            revision = client.status().revision
            for node in cluster.nodes.values():
                node.send(signal.SIGSTOP)
            try:
                assert all(lock.lost.wait(TIMEOUT_S) for lock in (*released, *kept))
                for lock in released:
                    with pytest.raises(LockLost):
                        lock.release()
            finally:
                for node in cluster.nodes.values():
                    node.send(signal.SIGCONT)

        eventually(lambda: not list(client.list()), every_s=0.1)
        ends = (
            event for event in client.watch("", from_revision=revision + 1) if event.kind is not EventKind.DELAY_ENDED
        )
        assert {event.kind for event in islice(ends, len(released) + len(kept))} == {EventKind.EXPIRED}
        assert [name for name in names if client.try_lock(name, ttl=TTL_S)] == []
