"""Runs an etcd cluster from the operating system's package, and provides a client of its Lock service."""

import asyncio
import contextlib
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from itertools import batched
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from bench.workers import Hold
from tests.suites.faults.network import Host
from tests.support.eventually import eventually
from tests.support.ports import free_port

LEASE_S = 3600
TXN_KEYS_MAX = 128  # This is etcd's limit on operations in a transaction.
WITHIN_S = 30.0
CALL_S = 2.0
QUOTA_BYTES = 4 << 30

_TYPE = descriptor_pb2.FieldDescriptorProto
_FIELDS: dict[str, dict[str, tuple[int, Any]]] = {
    "Empty": {},
    "LockRequest": {"name": (1, _TYPE.TYPE_BYTES), "lease": (2, _TYPE.TYPE_INT64)},
    "LockResponse": {"key": (2, _TYPE.TYPE_BYTES)},
    "UnlockRequest": {"key": (1, _TYPE.TYPE_BYTES)},
    "GrantRequest": {"ttl": (1, _TYPE.TYPE_INT64)},
    "GrantResponse": {"id": (2, _TYPE.TYPE_INT64)},
    "RevokeRequest": {"id": (1, _TYPE.TYPE_INT64)},
    "KeepAliveRequest": {"id": (1, _TYPE.TYPE_INT64)},
    "KeepAliveResponse": {"ttl": (3, _TYPE.TYPE_INT64)},
    "PutRequest": {"key": (1, _TYPE.TYPE_BYTES), "lease": (3, _TYPE.TYPE_INT64)},
    "Change": {"put": (2, "PutRequest")},
    "TxnRequest": {"success": (2, "[Change")},
    "RangeRequest": {"key": (1, _TYPE.TYPE_BYTES), "range_end": (2, _TYPE.TYPE_BYTES), "limit": (3, _TYPE.TYPE_INT64)},
    "Header": {"member": (2, _TYPE.TYPE_UINT64)},
    "Status": {"header": (1, "Header"), "leader": (4, _TYPE.TYPE_UINT64), "term": (6, _TYPE.TYPE_UINT64)},
    "Pair": {"key": (1, _TYPE.TYPE_BYTES)},
    "RangeResponse": {"pairs": (2, "[Pair"), "more": (3, _TYPE.TYPE_BOOL)},
}
"""The fields of etcd's messages that this module uses, with their numbers and types. "[" marks a repeated field."""


def _messages() -> Any:
    file = descriptor_pb2.FileDescriptorProto(name="bench/etcd.proto", package="bench", syntax="proto3")
    for message, fields in _FIELDS.items():
        made = file.message_type.add(name=message)
        for name, (number, kind) in fields.items():
            field = made.field.add(name=name, number=number, label=_TYPE.LABEL_OPTIONAL)
            if isinstance(kind, str):
                field.type, field.type_name = _TYPE.TYPE_MESSAGE, f".bench.{kind.removeprefix('[')}"
                field.label = _TYPE.LABEL_REPEATED if kind.startswith("[") else _TYPE.LABEL_OPTIONAL
            else:
                field.type = kind
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"bench.{name}")) for name in _FIELDS}


M = _messages()


class Etcd:
    """An etcd cluster with its data in `folder`. It has a node on each of `hosts`, or else three on loopback.

    `under` is a wrapper command, which must turn into the node's process.
    """

    def __init__(self, folder: Path, *, under: Sequence[str] = (), hosts: Iterable[Host] = ()) -> None:
        self.folder = folder
        self._under = under
        self._hosts = {f"etcd{number}": host for number, host in enumerate(hosts, start=1)}
        self.behind_proxy: dict[int, int] = {}
        """Maps each peer port that a proxy occupies to the port on which the node listens instead."""
        self.ports = {name: (free_port(), free_port()) for name in self._hosts or ("etcd1", "etcd2", "etcd3")}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        folder.mkdir(parents=True)

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            for name in self.ports:
                self.start(name)
            self.wait_until_healthy()
            on_failure.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for name in self.processes:
            self.kill(name)

    def start(self, name: str) -> None:
        client_port, peer_port = self.ports[name]
        client, peer = self._url(name, client_port), self._url(name, peer_port)
        cluster = ",".join(f"{each}={self._url(each, port)}" for each, (_, port) in self.ports.items())
        options = {
            "name": name,
            "data-dir": str(self.folder / name),
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": self._url(name, self.behind_proxy.get(peer_port, peer_port)),
            "initial-advertise-peer-urls": peer,
            "initial-cluster": cluster,
            "quota-backend-bytes": str(QUOTA_BYTES),
            "log-level": "error",
        }
        on_host = self._hosts[name].under if self._hosts else []
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [*on_host, *self._under, "etcd", *(f"--{option}={value}" for option, value in options.items())],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                start_new_session=True,  # Ctrl-C in the terminal must reach only this program.
            )

    def wait_until_healthy(self) -> None:
        eventually(lambda: len(self._statuses()) == len(self.ports) and self.leader(), WITHIN_S)

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()

    def _address(self, name: str) -> str:
        return self._hosts[name].address if self._hosts else "127.0.0.1"

    def _url(self, name: str, port: int) -> str:
        return f"http://{self._address(name)}:{port}"

    def endpoints(self, *names: str) -> list[str]:
        """Returns the client addresses of these nodes, or of all."""
        return [f"{self._address(name)}:{self.ports[name][0]}" for name in names or self.ports]

    def _statuses(self) -> dict[str, Any]:
        """Returns the status of each node that answers, by its name."""
        found = {}
        for name, endpoint in zip(self.ports, self.endpoints(), strict=True):
            with grpc.insecure_channel(endpoint) as channel, contextlib.suppress(grpc.RpcError):
                found[name] = _unary(channel, "/etcdserverpb.Maintenance/Status", "Empty", "Status")(
                    M["Empty"](), timeout=CALL_S
                )
        return found

    def leader(self) -> str:
        """Returns the name of the leader, or an empty string if there is none."""
        statuses = self._statuses()
        return next((name for name, status in statuses.items() if status.leader == status.header.member), "")

    def term(self) -> int:
        """Returns the highest term among the nodes that answer, or 0 if none does."""
        return max((status.term for status in self._statuses().values()), default=0)


def _unary(channel: Any, path: str, request: str, response: str) -> Any:
    return channel.unary_unary(
        path, request_serializer=M[request].SerializeToString, response_deserializer=M[response].FromString
    )


class EtcdClient:
    """An etcd client with its own connection and lease, which holds one lock at a time."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.aio.insecure_channel(endpoint, options=[("grpc.use_local_subchannel_pool", 1)])
        self._lock = _unary(self._channel, "/v3lockpb.Lock/Lock", "LockRequest", "LockResponse")
        self._unlock = _unary(self._channel, "/v3lockpb.Lock/Unlock", "UnlockRequest", "Empty")
        self._grant = _unary(self._channel, "/etcdserverpb.Lease/LeaseGrant", "GrantRequest", "GrantResponse")
        self._revoke = _unary(self._channel, "/etcdserverpb.Lease/LeaseRevoke", "RevokeRequest", "Empty")
        self._txn = _unary(self._channel, "/etcdserverpb.KV/Txn", "TxnRequest", "Empty")
        self._range = _unary(self._channel, "/etcdserverpb.KV/Range", "RangeRequest", "RangeResponse")
        self._lease = 0
        self._key = b""

    async def open(self, ttl_s: int = LEASE_S) -> None:
        self._lease = (await self._grant(M["GrantRequest"](ttl=ttl_s))).id

    async def keep_alive(self, every_s: float) -> None:
        """Renews the lease at this interval, on one stream. It returns only if the lease has expired."""
        stream = self._channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            request_serializer=M["KeepAliveRequest"].SerializeToString,
            response_deserializer=M["KeepAliveResponse"].FromString,
        )()
        while True:
            await asyncio.sleep(every_s)
            await stream.write(M["KeepAliveRequest"](id=self._lease))
            response: Any = await stream.read()
            if response is grpc.aio.EOF or response.ttl <= 0:
                return

    async def acquire(self, name: str) -> None:
        self._key = (await self._lock(M["LockRequest"](name=name.encode(), lease=self._lease))).key

    async def release(self) -> None:
        await self._unlock(M["UnlockRequest"](key=self._key))

    async def hold(self, names: list[str]) -> None:
        """Writes the keys that Lock would leave for these names, attached to the client's lease."""
        for batch in batched(names, TXN_KEYS_MAX, strict=False):
            keys = [f"{name}/{self._lease:x}".encode() for name in batch]
            puts = [M["Change"](put=M["PutRequest"](key=key, lease=self._lease)) for key in keys]
            await self._txn(M["TxnRequest"](success=puts))

    async def hold_with_own_leases(self, names: list[str]) -> None:
        """Writes a key for each name, attached to a new lease."""
        for batch in batched(names, TXN_KEYS_MAX, strict=False):
            leases = await asyncio.gather(*[self._grant(M["GrantRequest"](ttl=LEASE_S)) for _ in batch])
            pairs = zip(batch, leases, strict=True)
            puts = [M["Change"](put=M["PutRequest"](key=name.encode(), lease=lease.id)) for name, lease in pairs]
            await self._txn(M["TxnRequest"](success=puts))

    async def count(self, prefix: str, page: int) -> int:
        """Lists all keys with this prefix, page by page, and returns their number."""
        key, end, found = prefix.encode(), prefix.encode() + b"\xff", 0
        while True:
            answer = await self._range(M["RangeRequest"](key=key, range_end=end, limit=page))
            found += len(answer.pairs)
            if not answer.more:
                return found
            key = answer.pairs[-1].key + b"\0"

    async def close(self) -> None:
        await self._revoke(M["RevokeRequest"](id=self._lease))
        await self._channel.close(None)


@contextlib.contextmanager
def blocking_etcd_client(endpoint: str, timeout: float | None = None) -> Iterator[Hold]:
    """Opens a blocking client, which gets one lease and uses it for all its locks. `timeout` applies to each call."""
    with grpc.insecure_channel(endpoint, options=[("grpc.use_local_subchannel_pool", 1)]) as channel:
        lock = _unary(channel, "/v3lockpb.Lock/Lock", "LockRequest", "LockResponse")
        unlock = _unary(channel, "/v3lockpb.Lock/Unlock", "UnlockRequest", "Empty")
        grant = _unary(channel, "/etcdserverpb.Lease/LeaseGrant", "GrantRequest", "GrantResponse")
        lease = grant(M["GrantRequest"](ttl=LEASE_S), timeout=timeout).id

        @contextlib.contextmanager
        def hold(name: str) -> Iterator[None]:
            key = lock(M["LockRequest"](name=name.encode(), lease=lease), timeout=timeout).key
            yield
            unlock(M["UnlockRequest"](key=key), timeout=timeout)

        yield hold
