"""Makes the calls of the renewal process. It never waits for one, so a frozen node holds up no other cluster."""

import mmap
import pickle
from collections import defaultdict
from collections.abc import Mapping
from functools import partial

from lockd_client._engine.leases import Lease
from lockd_client._engine.operation import Answer, Operation
from lockd_client._renewal.table import Entry, Reply, Table
from lockd_client._transport import Transport
from lockd_client.clock import now, system_readings
from lockd_client.errors import SessionLost


class Renewer:
    """Renews the overdue leases in a table. `settings` has what each of the program's clients has sent."""

    def __init__(self, memory: mmap.mmap, settings: Mapping[int, bytes]) -> None:
        self._table = Table(memory)
        self._settings = settings
        self._clients: dict[int, _Client] = {}

    def renew(self, slots: list[int]) -> None:
        """Renews the leases in these slots that need it, and stops renewing all others."""
        overdue: defaultdict[int, dict[int, Entry]] = defaultdict(dict)
        for slot in slots:
            entry = self._table.entry(slot)
            if entry.client in self._settings and system_readings()[0] < entry.progress_ends:
                overdue[entry.client][slot] = entry
        for client in self._clients.keys() - overdue:
            self._clients.pop(client).transport.close()
        for client, entries in overdue.items():
            if client not in self._clients:
                self._clients[client] = _Client(self._table, self._settings[client])
            self._clients[client].renew(entries)


class _Client:
    """Renews the leases of one of the program's clients."""

    def __init__(self, table: Table, settings: bytes) -> None:
        endpoints, credentials, timeout, self._cluster = pickle.loads(settings)  # noqa: S301  # from the parent
        credentials.reload()
        self._table = table
        self.calls: dict[tuple[int, int], Operation] = {}  # by serial and token
        self.transport = Transport(endpoints, credentials, timeout)
        self.transport.engine.clusters.chosen = self._cluster  # Another cluster may have issued the same tokens.

    def renew(self, entries: dict[int, Entry]) -> None:
        calls = self.calls
        with self.transport.locked_engine() as engine:
            for key in calls.keys() - {(entry.serial, entry.token) for entry in entries.values()}:
                engine.abandon(calls.pop(key), now())  # A retry must not extend a hold that the program has left.
            for slot, entry in entries.items():
                key = entry.serial, entry.token
                if (key not in calls or calls[key].result is not None) and (left := self._left_if_due(slot, entry)) > 0:
                    time = now()
                    lease = Lease(
                        entry.ttl, deadline=time + left, sent=0, token=entry.token, session_id=entry.session_id
                    )
                    calls[key] = engine.submit(lease.renewal(time), partial(self._ended, slot, entry), time)

    def _left_if_due(self, slot: int, entry: Entry) -> float:
        """Returns the time that a lease has left, or 0 if it has just been renewed or was rejected."""
        deadline = entry.deadline
        if reply := self._table.reply(slot, entry.serial):
            if not reply.left and reply.token == entry.token:
                return 0
            deadline = max(deadline, reply.boottime + reply.left)
        left = deadline - system_readings()[0]
        return left if left < entry.ttl * 2 / 3 else 0

    def _ended(self, slot: int, entry: Entry, operation: Operation) -> None:
        result = operation.result
        readings = system_readings()  # They come before now(), so that a pause between the two shortens the lease.
        if isinstance(result, Answer):
            if entry.session_id and [0, *result.message.taken][-1] != entry.token:
                return  # The program would go on believing in the hold that the session has lost.
            answer = operation.call.decode(result.message, result.sent)
            if answer.renewed and self._cluster.id not in ("", self.transport.engine.clusters.id):
                return  # Only the program knows whether a restored cluster is a successor or a copy.
            left = max(0.0, answer.deadline - now()) if answer.renewed else 0.0
        elif isinstance(result, SessionLost):
            left = 0.0
        else:
            return
        last = self._table.reply(slot, entry.serial)
        self._table.write_reply(slot, Reply(entry.serial, last.number + 1 if last else 0, entry.token, left, *readings))
