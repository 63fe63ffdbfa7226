"""Implements the standard gRPC health and reflection services on top of lockd's own call handling.

The servicers that come with gRPC answer an undecodable request with UNKNOWN and log a traceback. Their health service
also holds a lock while it writes to a watcher, so one client that does not read blocks all the others.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

from google.protobuf.descriptor import ServiceDescriptor
from grpc_health.v1 import health_pb2 as health
from grpc_reflection.v1alpha import reflection, reflection_pb2

from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.descriptors import SymbolPool, with_comments
from lockd.serving.grpc.rpc import Receive, Send
from lockd.serving.limits.slots import FairSlots

HEALTH: ServiceDescriptor = health.DESCRIPTOR.services_by_name["Health"]  # type: ignore[assignment]  # the stubs name two classes
REFLECTION: ServiceDescriptor = reflection_pb2.DESCRIPTOR.services_by_name["ServerReflection"]  # type: ignore[assignment]


class Health:
    """Implements grpc.health.v1, with one status that applies to the node and all its services."""

    def __init__(self, services: Sequence[str], watchers_max: int) -> None:
        self._known = {"", *services}
        self._slots = FairSlots("watchers_max", watchers_max)
        self._serving = False
        self._watchers: set[asyncio.Event] = set()

    def set_status(self, *, serving: bool) -> None:
        """Sets whether the node is serving, and notifies the watchers."""
        self._serving = serving
        for changed in self._watchers:
            changed.set()

    async def Check(self, message: health.HealthCheckRequest, caller: Caller) -> health.HealthCheckResponse:  # noqa: N802 - gRPC's name
        if message.service not in self._known:
            raise Refused(Reason.UNKNOWN_SERVICE)
        return self._status(message.service)

    async def List(self, message: Any, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        return health.HealthListResponse(  # type: ignore[attr-defined]  # the stubs lag behind
            statuses={name: self._status(name) for name in self._known}
        )

    async def Watch(self, message: health.HealthCheckRequest, caller: Caller, send: Send) -> None:  # noqa: N802 - gRPC's name
        """Streams the health status, and every change of it, until the client disconnects."""
        with self._slots.slot(caller.key):
            await self._stream_status(message, send)

    async def _stream_status(self, message: health.HealthCheckRequest, send: Send) -> None:
        changed = asyncio.Event()
        self._watchers.add(changed)
        last_sent = None
        try:
            while True:
                changed.clear()
                status = self._status(message.service)
                if status != last_sent:
                    last_sent = status
                    await send(status.SerializeToString())
                await changed.wait()
        finally:
            self._watchers.discard(changed)

    def _status(self, service: str) -> health.HealthCheckResponse:
        status = health.HealthCheckResponse
        if service not in self._known:
            return status(status=status.SERVICE_UNKNOWN)
        return status(status=status.SERVING if self._serving else status.NOT_SERVING)


class Reflection:
    """Implements grpc.reflection.v1alpha, which lets tools such as grpcurl work without the .proto files."""

    def __init__(self, services: Sequence[str], watchers_max: int) -> None:
        pool: Any = SymbolPool()
        self._servicer = reflection.aio.ReflectionServicer(services, pool)
        self._slots = FairSlots("watchers_max", watchers_max)

    async def ServerReflectionInfo(self, receive: Receive, caller: Caller, send: Send) -> None:  # noqa: N802 - gRPC's name
        """Answers reflection requests until the client closes its side of the stream."""

        async def requests() -> AsyncIterator[reflection_pb2.ServerReflectionRequest]:
            while message := await receive():
                if isinstance(message, Refused):
                    raise message
                yield message

        with self._slots.slot(caller.key):
            responses: Any = self._servicer.ServerReflectionInfo(requests(), None)
            async for response in responses:
                if response.HasField("file_descriptor_response"):
                    files = response.file_descriptor_response.file_descriptor_proto
                    files[:] = [with_comments(file) for file in files]
                await send(response.SerializeToString())
