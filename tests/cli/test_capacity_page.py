"""Checks that docs/operations/capacity.md gives the sizes that a node counts for a lock."""

import re

import grpc
import pytest

from lockd.testing import InProcessLockd
from lockd_client.proto import lockd_pb2, lockd_pb2_grpc
from tests.support.examples import DOCS

pytestmark = pytest.mark.slow

LOCKS = 20
TTL_S = 300


def documented_bytes(taken_with: str, in_session: bool) -> float:
    page = (DOCS / "operations/capacity.md").read_text()
    ((with_session, with_ttl),) = re.findall(rf"\| {taken_with} \| ([\d.]+) kB \| ([\d.]+) kB \|", page)
    return 1000 * float(with_session if in_session else with_ttl)


@pytest.mark.parametrize("in_session", [True, False])
def test_estimate_for_a_python_lock_matches_the_manual(lockd_server: InProcessLockd, in_session: bool) -> None:
    client = lockd_server.client()
    session = client.open_session(ttl=TTL_S) if in_session else None
    locks = [client.lock(f"job/{number}", owner="ada@host1:4711", session=session) for number in range(LOCKS + 1)]
    locks[0].acquire()  # The first lock also pays for the client's own rows.
    before = client.status().state_bytes
    for lock in locks[1:]:
        lock.acquire()
    each = (client.status().state_bytes - before) / LOCKS
    assert each == pytest.approx(documented_bytes("the Python client", in_session), rel=0.1)


@pytest.mark.parametrize("in_session", [True, False])
def test_estimate_for_a_plain_grpc_lock_matches_the_manual(lockd_server: InProcessLockd, in_session: bool) -> None:
    client = lockd_server.client()
    session = client.open_session(ttl=TTL_S)
    before = client.status().state_bytes
    with grpc.insecure_channel(lockd_server.endpoint) as channel:
        for number in range(LOCKS):
            request = lockd_pb2.LockRequest(name=f"job/{number}", owner="ada@host1:4711")
            if in_session:
                request.session_id = session.id
            else:
                request.ttl_ms = 1000 * TTL_S
            assert lockd_pb2_grpc.LockServiceStub(channel).Lock(request).acquired
    each = (client.status().state_bytes - before) / LOCKS
    assert each == pytest.approx(documented_bytes("a plain gRPC call", in_session), rel=0.1)
