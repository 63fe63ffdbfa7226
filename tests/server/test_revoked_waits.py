"""Tests that waiting unary calls end when their access token is revoked, since nobody could release their locks."""

import asyncio
from typing import Any

import pytest

from lockd.config import Auth
from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import ADMIN, AUTH, CI, ask, create
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.node import Node, Refusal, running

OLD, NEW = "o" * 40, "n" * 40


@pytest.fixture(autouse=True)
def long_time_to_reconnect(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps an abandoned waiter in the queue, so that only the revocation can remove it."""
    monkeypatch.setattr("lockd.raft.withdrawals.RECONNECT_WITHIN_S", 3600)


async def wait_for(node: Node, name: str, secret: str = OLD, **fields: Any) -> asyncio.Task[Any]:
    waiting = asyncio.ensure_future(ask(node, secret, "Lock", name=name, wait_ms=-1, **fields))

    def has_parked() -> bool:
        waits = {wanted for waiter in node.replica.state.waiters.values() for wanted, _ in waiter.wants}
        return name in waits and len(node.admission.parked) == len(waits)

    await async_eventually(has_parked)
    return waiting


async def held(node: Node, *names: str) -> list[int]:
    return [(await ask(node, ADMIN, "Lock", name=name)).token for name in names]


async def ends(waiting: asyncio.Task[Any]) -> None:
    with pytest.raises(Refusal, match="UNAUTHENTICATED: the access token was revoked"):
        await asyncio.wait_for(waiting, TIMEOUT_S)


async def test_revoking_an_access_token_ends_its_lock_waits_with_or_without_a_client_session():
    async with running(auth=AUTH) as node:
        id = await create(node, OLD)
        await held(node, "a", "b", "c")
        session = (await ask(node, OLD, "OpenSession", ttl_ms=3_600_000)).session_id
        waits = [await wait_for(node, "a"), await wait_for(node, "b", session_id=session, agent="x")]
        others = await wait_for(node, "c", ADMIN)
        await ask(node, ADMIN, "RevokeToken", token_id=id)
        node.streams.end_revoked()
        for waiting in waits:
            await ends(waiting)
        await async_eventually(lambda: len(node.replica.state.waiters) == 1)
        assert not others.done()
        others.cancel()


async def test_revoked_waiter_can_retry_with_another_access_token_of_the_same_identity():
    async with running(auth=AUTH) as node:
        id = await create(node, OLD)
        await create(node, NEW)
        (token,) = await held(node, "a")
        clock_ms = (await ask(node, ADMIN, "IsLocked", name="a")).clock_ms
        request = pb.RequestId(id=b"the same", not_after_ms=clock_ms + 240_000)
        waiting = await wait_for(node, "a", request=request, attempt=1)
        await ask(node, ADMIN, "RevokeToken", token_id=id)
        node.streams.end_revoked()
        await ends(waiting)
        again = asyncio.ensure_future(ask(node, NEW, "Lock", name="a", wait_ms=-1, request=request, attempt=2))
        await async_eventually(lambda: node.admission.parked)
        await ask(node, ADMIN, "Unlock", token=token)
        assert (await asyncio.wait_for(again, TIMEOUT_S)).acquired


async def test_removing_an_access_token_from_the_config_ends_its_lock_waits():
    async with running(auth=AUTH) as node:
        (token,) = await held(node, "ci/a")
        waiting = await wait_for(node, "ci/a", CI)
        node.authority.declare(Auth(tokens=(AUTH.tokens[0],)))
        node.streams.end_revoked()
        await ends(waiting)
        await async_eventually(lambda: not node.replica.state.waiters)
        await ask(node, ADMIN, "Unlock", token=token)
        assert not node.replica.state.holds
