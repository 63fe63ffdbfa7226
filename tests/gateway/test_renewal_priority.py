"""Checks that a busy node puts renewals in the scheduler's first queue, whichever way they arrive."""

import asyncio

import pytest

from lockd.serving.limits.scheduler import RENEWALS, FairScheduler
from lockd_client.proto import lockd_pb2 as pb
from tests.gateway.web import serving

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("way", ["http", "unary", "stream"])
def test_only_renewals_and_keep_alives_are_scheduled_with_priority(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    queued: list[str] = []

    async def take(_: FairScheduler, key: str) -> None:
        queued.append(key)

    async def main() -> None:
        async with serving() as (http, node):
            token, session = (await node.lock("a", ttl_ms=60_000)).token, await node.open_session()
            monkeypatch.setattr(FairScheduler, "try_take", lambda _: False)  # The node is busy.
            monkeypatch.setattr(FairScheduler, "take", take)
            if way == "http":
                (await http.post("/v1/renew", json={"token": str(token), "ttlMs": 60_000})).raise_for_status()
                (await http.post(f"/v1/sessions/{session}/keep-alive", json={})).raise_for_status()
                (await http.post("/v1/unlock", json={"token": str(token)})).raise_for_status()
            elif way == "unary":
                await node.call("Renew", token=token, ttl_ms=60_000)
                await node.call("KeepAlive", session_id=session)
                await node.unlock(token=token)
            else:
                async with node.stream() as stream:
                    for operation in (
                        pb.Operation(id=1, renew=pb.RenewRequest(token=token, ttl_ms=60_000)),
                        pb.Operation(id=2, keep_alive=pb.KeepAliveRequest(session_id=session)),
                        pb.Operation(id=3, unlock=pb.UnlockRequest(token=token)),
                    ):
                        await stream.send(operation)
                        await stream.result()

    asyncio.run(main())
    assert [key == RENEWALS for key in queued] == [True, True, False]
