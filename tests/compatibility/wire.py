"""Reads everything that a node stores through plain gRPC stubs, without depending on lockd's Python client."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import grpc
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from lockd_client.proto import lockapi_pb2, lockapi_pb2_grpc, lockd_pb2_grpc
from lockd_client.proto import lockd_pb2 as pb

CALL_S = 60.0

PASSING = {"clock_ms", "lease_remaining_ms", "waited_ms", "staleness", "overdue", "may_run_ms", "until_unix_ms"}
"""The fields that depend on the time of the call, and are therefore left out of comparisons."""

ADDED = {"arrival", "in_use", "due_unix_ms", "failed", "state", "standby_waits", "allowance_ms", "latest_duration_ms"}
"""The response fields that the tested releases did not report, and which are therefore left out too."""


class Wire:
    """A gRPC connection to one node. A cluster with TLS needs `ca` and `token`. A failed call raises grpc.RpcError."""

    def __init__(self, endpoint: str, ca: Path | None = None, token: str = "") -> None:
        options = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))
        if ca:
            credentials = grpc.ssl_channel_credentials(ca.read_bytes())
            self.channel = grpc.secure_channel(endpoint, credentials, options=options)
        else:
            self.channel = grpc.insecure_channel(endpoint, options=options)
        self.metadata = (("authorization", f"Bearer {token}"),) if token else ()
        self._stubs = [
            lockd_pb2_grpc.LockServiceStub(self.channel),
            lockd_pb2_grpc.ClusterServiceStub(self.channel),
            lockd_pb2_grpc.AccessServiceStub(self.channel),
            lockd_pb2_grpc.RegistryServiceStub(self.channel),
            lockd_pb2_grpc.QuotaServiceStub(self.channel),
        ]
        self._go = lockapi_pb2_grpc.LockingStub(self.channel)

    def method(self, name: str) -> Any:
        return next(getattr(stub, name) for stub in self._stubs if hasattr(stub, name))

    def ask(self, name: str, request: Message | None = None, /, **fields: Any) -> Any:
        """Calls the named method with a request, or with the fields of one."""
        request = request or getattr(pb, f"{name}Request")(**fields)
        return self.method(name)(request, metadata=self.metadata, timeout=CALL_S)

    def ask_by_name(self, method: str, name: str) -> Any:
        """Calls a method of the Go lockd's API, which takes only a lock's name."""
        return getattr(self._go, method)(lockapi_pb2.LockName(name=name), metadata=self.metadata, timeout=CALL_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.channel.close()


def plain(message: Message) -> dict[str, Any]:
    """Returns a message in JSON form, without the fields that depend on the time of the call."""
    found: dict[str, Any] = _lasting(MessageToDict(message, preserving_proto_field_name=True))
    return found


def without_placeholder(fields: dict[str, Any]) -> dict[str, Any]:
    """Drops the schedule that release 0.21 reported, but never stored, for the last attempt of a job that has none."""
    return {key: each for key, each in fields.items() if (key, each) != ("schedule", "not yet run")}


def _lasting(value: Any) -> Any:
    if isinstance(value, dict):
        fields = without_placeholder(value)
        return {key: _lasting(each) for key, each in fields.items() if key not in PASSING | ADDED}
    return [_lasting(each) for each in value] if isinstance(value, list) else value


def everything(wire: Wire, delayed: Iterable[str]) -> dict[str, Any]:
    """Returns all the stored state that an admin can read from a node, including the lock delays of the names in
    `delayed`.
    """

    def pages(method: str, field: str, **fields: Any) -> Iterator[Any]:
        """Yields the items in one repeated field of every page of a listing."""
        after: Any = None
        while after is None or after:
            answer = wire.ask(method, **fields, **({"after": after} if after else {}))
            yield from map(plain, getattr(answer, field))
            after = answer.next

    found: dict[str, Any] = {
        "holders": list(pages("List", "holders")),
        "waiters": list(pages("List", "waiters", with_waiters=True)),
        "clients": list(pages("ListRegistered", "entries", kind=pb.CLIENT)),
        "resources": list(pages("ListRegistered", "entries", kind=pb.RESOURCE)),
        "sessions": wire.ask("Status").sessions,
        "delays": {name: wire.ask("Get", name=name).delayed_until_ms for name in delayed},
    }
    if wire.metadata:
        found["tokens"] = list(pages("ListTokens", "tokens"))
    if knows(wire, "ListSizes") and (sizes := list(pages("ListSizes", "sizes"))):
        found["sizes"] = sizes
    if knows(wire, "ListQuotas") and (quotas := [*map(plain, wire.ask("ListQuotas").quotas)]):
        found["quotas"] = quotas
    if knows(wire, "ListRuns") and (runs := list(pages("ListRuns", "runs"))):
        found |= {"runs": runs, "jobs": list(pages("ListPeriodicJobs", "jobs"))}
    return found


def history(wire: Wire) -> list[dict[str, Any]]:
    """Returns the ended holds that the node remembers, except the many that only served to fill its log."""
    answer = wire.ask("History", limit=1000)
    assert not answer.next
    return [plain(entry) for entry in answer.entries if entry.end and entry.name != "passing"]


def knows(wire: Wire, listing: str) -> bool:
    """Returns whether the node has this method, which older releases may lack."""
    try:
        wire.ask(listing)
    except grpc.RpcError as error:
        if error.code() == grpc.StatusCode.UNIMPLEMENTED:
            return False
        raise
    return True


def deadlines(wire: Wire) -> dict[str, int]:
    """Returns when each hold's lease ends on the cluster's clock, by fencing token."""
    answer = wire.ask("List", limit=1000)
    assert not answer.next
    return {
        str(holder.token): answer.clock_ms + holder.lease_remaining_ms for holder in answer.holders if holder.ttl_ms
    }
