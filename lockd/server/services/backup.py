"""Implements ClusterService.Backup, which streams the cluster's whole state as a file from any running node."""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from time import time
from typing import TypeVar, cast

from lockd.access import audit
from lockd.access.authorization import AccessPolicy
from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.access.limits.slots import FairSlots
from lockd.backup.format import BackupHeader, encode_backup, header_fields
from lockd.raft.errors import RaftError
from lockd.raft.replica import Replica
from lockd.server.rpc import Send
from lockd_client.proto import lockd_pb2 as pb

BACKUPS_MAX = 2
"""A node runs at most this many backups at once. While one runs, deleted data keeps its space on disk."""

CATCH_UP_S = 3.0
"""Before a backup, the node waits this long to catch up with the leader."""

T = TypeVar("T")


class BackupService:
    def __init__(self, replica: Replica, policy: AccessPolicy, addresses: Mapping[int, str], version: str) -> None:
        """Creates the service. `addresses` maps node IDs to client addresses, and `version` is this lockd's release."""
        self._replica, self._policy = replica, policy
        self._addresses, self._version = addresses, version
        self._slots = FairSlots("backups", BACKUPS_MAX)

    async def Backup(self, _message: pb.BackupRequest, caller: Caller, send: Send) -> None:  # noqa: N802 - gRPC's name
        """Streams a backup to an unrestricted admin, and records that in the audit log."""
        self._policy.check_operator(caller.credential)
        with self._slots.slot(caller.key):
            outcome = "interrupted"
            try:
                await self._send_all(send)
                outcome = "done"
            finally:
                audit.log_action("backup taken", outcome, caller)

    async def _send_all(self, send: Send) -> None:
        replica = self._replica
        is_complete = await self._catch_up()
        snapshot, now = await replica.state_view(), time()
        try:
            head = BackupHeader(
                lockd=self._version,
                taken=f"{datetime.fromtimestamp(now, UTC):%Y-%m-%d %H:%M:%S} UTC",
                taken_unix_ms=int(now * 1000),
                node=replica.me,
                nodes={str(node): address for node, address in sorted(self._addresses.items())},
                is_complete=is_complete,
                index=snapshot.index,
                **await self._in_worker(partial(header_fields, snapshot.view)),
            )
            parts = encode_backup(head, snapshot.view)
            while part := await self._in_worker(partial(next, parts, None)):
                data, records = part
                await send(pb.BackupResponse(data=data, records=records, records_all=head.records).SerializeToString())
        finally:
            snapshot.view.close()

    async def _catch_up(self) -> bool:
        """Tries to apply everything committed so far, and returns whether that succeeded.

        Raises Refused if it fails on a new node, which has no state to back up.
        """
        try:
            await self._replica.calls.pass_barrier(CATCH_UP_S)
        except RaftError:
            if self._replica.has_joined:
                return False
            raise Refused(Reason.NO_LEADER, "this node has not joined the cluster yet, and has no state") from None
        return True

    async def _in_worker(self, work: Callable[[], T]) -> T:
        return cast(T, await self._replica.history.offload(work))
