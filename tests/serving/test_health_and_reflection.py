"""Tests health and reflection: malformed requests get an error, and a watcher that does not read blocks nobody."""

import asyncio
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2 as health

from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.callers import Callers
from lockd.serving.grpc.health_and_reflection import HEALTH, REFLECTION, Health, Reflection
from lockd.serving.grpc.rpc import FrontEnd, generic_handler
from lockd.serving.limits.send_buffers import SendBuffers
from lockd.serving.limits.shared import SharedLimits
from lockd.serving.refusals import Refusals
from tests.support.eventually import async_eventually

SERVICES = ("lockd.v1.LockService",)
CALLER = Caller("test")
STATUS = health.HealthCheckResponse


def watched(service: str = "") -> health.HealthCheckRequest:
    return health.HealthCheckRequest(service=service)


async def test_every_service_reports_the_health_of_the_node():
    told = Health(SERVICES, 10)
    for serving, status in ((False, STATUS.NOT_SERVING), (True, STATUS.SERVING)):
        told.set_status(serving=serving)
        for name in ("", *SERVICES):
            assert (await told.Check(watched(name), CALLER)).status == status
    with pytest.raises(Refused) as raised:
        await told.Check(watched("other"), CALLER)
    assert raised.value.reason is Reason.UNKNOWN_SERVICE


async def test_health_list_gives_the_status_of_every_service():
    told = Health(SERVICES, 10)
    for serving, status in ((False, STATUS.NOT_SERVING), (True, STATUS.SERVING)):
        told.set_status(serving=serving)
        listed = (await told.List(None, CALLER)).statuses
        assert {name: each.status for name, each in listed.items()} == dict.fromkeys(("", *SERVICES), status)


async def test_stalled_health_watcher_does_not_block_updates_to_others():
    told = Health(SERVICES, 10)
    heard: list[int] = []

    async def send(data: bytes) -> None:
        heard.append(STATUS.FromString(data).status)

    async def never(data: bytes) -> None:
        await asyncio.get_running_loop().create_future()

    watching = [asyncio.ensure_future(told.Watch(watched(), CALLER, each)) for each in (never, send)]
    await async_eventually(lambda: len(heard) == 1)
    told.set_status(serving=True)
    await async_eventually(lambda: len(heard) == 2)
    assert heard == [STATUS.NOT_SERVING, STATUS.SERVING]
    for task in watching:
        task.cancel()
    await asyncio.gather(*watching, return_exceptions=True)
    assert not told._watchers


async def test_health_watchers_over_the_limit_are_refused():
    told = Health(SERVICES, 0)
    with pytest.raises(Refused, match="watchers_max: 0 of 0"):
        await told.Watch(watched(), CALLER, None)  # type: ignore[arg-type]  # nothing is sent


async def test_reflection_streams_over_the_limit_are_refused():
    """Reflection requires no authentication, and each open stream takes memory."""

    reflection = Reflection(SERVICES, 1)
    asked: asyncio.Queue[None] = asyncio.Queue()
    first = asyncio.ensure_future(reflection.ServerReflectionInfo(asked.get, CALLER, None))  # type: ignore[arg-type]  # nothing is sent
    await asyncio.sleep(0)
    with pytest.raises(Refused, match="watchers_max: 1 of 1"):
        await reflection.ServerReflectionInfo(asked.get, CALLER, None)  # type: ignore[arg-type]
    asked.put_nowait(None)
    await first
    asked.put_nowait(None)
    await reflection.ServerReflectionInfo(asked.get, CALLER, None)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "path",
    [
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    ],
)
async def test_malformed_request_is_an_invalid_argument(path: str):
    server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
    edge = FrontEnd(Callers(None), Refusals(), lambda: "", 16 * 1024, SharedLimits(SendBuffers(1024)))
    server.add_generic_rpc_handlers(
        (
            generic_handler(HEALTH, (Health(SERVICES, 10),), edge),
            generic_handler(REFLECTION, (Reflection(SERVICES, 10),), edge),
        )
    )
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        method: Any = channel.stream_stream(path)
        call = method(iter([b"\x0a\x02\xc3\x28"]))
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await call.read()
        assert raised.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert ("lockd-reason", "INVALID_ARGUMENT") in list(raised.value.trailing_metadata() or ())
    await server.stop(None)
