"""Upgrades a cluster of release 0.11, rolls it back and upgrades it again, while requests wait for locks."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd.machine.constants import VERSION
from lockd.machine.versions import CLAIMS, LIMIT_VARIABLE
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility.released import as_released
from tests.compatibility.wire import Wire
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = [pytest.mark.long("runs an older release"), pytest.mark.external]

HOUR_MS = 3_600_000


def owners_waiting(wire: Wire, name: str) -> list[str]:
    return [waiter.owner for waiter in wire.ask("Get", name=name).waiters]


def new_id(wire: Wire) -> pb.RequestId:
    return pb.RequestId(id=os.urandom(16), not_after_ms=wire.ask("Status").clock_ms + 240_000)


def queued(wire: Wire, request: pb.LockRequest) -> Any:
    """Starts a call, and returns its future once the request is in the queue."""
    call = wire.method("Lock").future(request)
    eventually(lambda: request.owner in owners_waiting(wire, request.name))
    return call


@contextmanager
def waiters_on_other_nodes(cluster: Cluster, restarted: int, session: int) -> Iterator[None]:
    """Keeps waiters with and without IDs queued during the block, and then checks that they are granted in order.

    The restarted node has the first waiter, which has no ID and must therefore leave the queue.
    """
    with ExitStack() as stack:
        wires = {id: stack.enter_context(Wire(node.endpoint)) for id, node in cluster.nodes.items()}
        wire = wires[cluster.others(restarted)[0]]
        token = wire.ask("Lock", name="turns").token
        interrupted = queued(wires[restarted], pb.LockRequest(name="turns", wait_ms=-1, owner="interrupted"))
        calls: dict[str, Any] = {}
        for id in cluster.others(restarted):
            for request_id, session_id in (None, 0), (new_id(wire), 0), (None, session):
                request = pb.LockRequest(name="turns", wait_ms=HOUR_MS, request=request_id, session_id=session_id)
                request.owner = f"waiter {len(calls)}"
                calls[request.owner] = queued(wires[id], request)
        yield
        assert interrupted.exception(TIMEOUT_S).code() is grpc.StatusCode.UNAVAILABLE
        eventually(lambda: owners_waiting(wire, "turns") == list(calls))
        for call in calls.values():
            assert wire.ask("Unlock", token=token).released
            token += 1
            assert call.result(TIMEOUT_S).token == token
        assert wire.ask("Unlock", token=token).released


def wait_for_version(cluster: Cluster, version: int) -> None:
    eventually(lambda: [each.version_in_force for each in cluster.statuses().values()] == [version] * 3)


@pytest.mark.parametrize("commit", ["44382b68"])
def test_waiters_keep_their_order_through_an_upgrade_a_rollback_and_another_upgrade(
    commit: str, tmp_path: Path, code_of: Callable[[str], Path]
):
    released = as_released(code_of(commit))
    held_back = ["env", f"{LIMIT_VARIABLE}={CLAIMS}"]
    wrappers = dict.fromkeys((1, 2, 3), released)
    with Cluster(tmp_path, under=wrappers.__getitem__) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        wait_for_version(cluster, CLAIMS)
        with Wire(cluster.nodes[1].endpoint) as wire:
            session = wire.ask("OpenSession", ttl_ms=HOUR_MS).session_id
            token = wire.ask("Lock", name="long").token
            patient = pb.LockRequest(name="long", wait_ms=-1, owner="patient", session_id=session, request=new_id(wire))
            queued(wire, patient).cancel()

        for wrapper, version in (held_back, CLAIMS), (released, CLAIMS), ([], VERSION):
            for id in cluster.nodes:
                with waiters_on_other_nodes(cluster, id, session):
                    assert cluster.stop(id) == [0]
                    wrappers[id] = wrapper
                    cluster.start(id)
                    cluster.wait_until_healthy()
                    wait_for_version(cluster, version if id == 3 else CLAIMS)
            assert {each.version.startswith("0.11.") for each in cluster.statuses().values()} == {wrapper is released}

        with Wire(cluster.nodes[2].endpoint) as wire:
            assert owners_waiting(wire, "long") == ["patient"]
            assert wire.ask("Unlock", token=token).released
            assert wire.ask("Lock", patient).acquired
        cluster.wait_until_caught_up()
        assert [each.problems for each in cluster.statuses().values()] == [()] * 3
