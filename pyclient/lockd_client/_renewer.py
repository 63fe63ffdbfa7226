"""Makes the calls of the renewal process. It never waits for one, so a frozen node holds up no other cluster."""

import math
import mmap
import pickle
from collections import defaultdict
from collections.abc import Mapping
from functools import partial

from lockd_client._engine.leases import Lease
from lockd_client._engine.operation import Answer, Operation
from lockd_client._engine.renewals import TAKEN_MAX
from lockd_client._renewal.table import Entry, Note, Reply, Table
from lockd_client._rpc import calls
from lockd_client._rpc.retry import Failure
from lockd_client._transport import Transport
from lockd_client.clock import now, system_readings
from lockd_client.errors import SessionLost
from lockd_client.values import RequestId


class Renewer:
    """Serves the overdue entries of a table. `settings` has what each of the program's clients has sent."""

    def __init__(self, memory: mmap.mmap, settings: Mapping[int, bytes]) -> None:
        self._table = Table(memory)
        self._settings = settings
        self._clients: dict[int, _Client] = {}

    def serve(self, slots: list[int]) -> None:
        """Makes the calls that the entries in these slots need, and abandons all others."""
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
            self._clients[client].serve(entries)


class _Client:
    """Makes the calls for one of the program's clients."""

    def __init__(self, table: Table, settings: bytes) -> None:
        _routes, own = pickle.loads(settings)  # noqa: S301  # from the parent
        endpoints, credentials, timeout, self._cluster = pickle.loads(own)  # noqa: S301  # from the parent
        credentials.reload()
        self._table = table
        self.calls: dict[tuple[int, int], Operation] = {}  # by serial and token
        self.transport = Transport(endpoints, credentials, timeout)
        self.transport.engine.clusters.chosen = self._cluster  # Another cluster may have issued the same tokens.

    def serve(self, entries: dict[int, Entry]) -> None:
        with self.transport.locked_engine() as engine:
            for key in self.calls.keys() - {(entry.serial, entry.token) for entry in entries.values()}:
                engine.abandon(self.calls.pop(key), now())  # A retry must not extend a hold that the program has left.
            for slot, entry in entries.items():
                key = entry.serial, entry.token
                last = self.calls.get(key)
                if entry.request_sequence:
                    self.calls[key] = last or self._release(slot, entry)
                elif last is None or last.result is not None:
                    left = self._table.left_if_due(slot, entry, system_readings()[0])
                    if left > 0:
                        self.calls[key] = self._renew(slot, entry, left)

    def _release(self, slot: int, entry: Entry) -> Operation:
        def ended(operation: Operation) -> None:
            if isinstance(operation.result, Answer) and operation.result.message.released:
                self._table.write_reply(slot, Reply(entry.serial, 0, entry.token, 0, 0, 0))

        call = calls.release(entry.token, issued=0)
        call.request = RequestId(b"", entry.request_not_after_ms, entry.request_client, entry.request_sequence)
        call.timeout = math.inf
        return self.transport.engine.submit(call, ended, now())

    def _renew(self, slot: int, entry: Entry, left: float) -> Operation:
        def failed(failure: Failure, _time: float) -> None:
            self._note(slot, entry, f"{failure.endpoint}: {failure.summary}")

        time = now()
        lease = Lease(entry.ttl, deadline=time + left, sent=0, token=entry.token, session_id=entry.session_id)
        self._note(slot, entry, "no node answered")
        operation = self.transport.engine.submit(lease.renewal(time), partial(self._ended, slot, entry), time)
        operation.on_failure = failed
        return operation

    def _note(self, slot: int, entry: Entry, text: str) -> None:
        self._table.write_note(slot, Note(entry.serial, system_readings()[0], text))

    def _ended(self, slot: int, entry: Entry, operation: Operation) -> None:
        result = operation.result
        readings = system_readings()  # They come before now(), so that a pause between the two shortens the lease.
        last = self._table.reply(slot, entry.serial)
        taken = list(last.taken if last else ())
        if isinstance(result, Answer):
            answer = operation.call.decode(result.message, result.sent)
            if answer.renewed and self._cluster.id not in ("", self.transport.engine.clusters.id):
                self._note(slot, entry, "the nodes have been restored from a backup")
                return  # Only the program knows whether a restored cluster is a successor or a copy.
            if entry.session_id:
                taken = _unknown_to_program(taken, list(result.message.taken), entry.token)
            if len(taken) > TAKEN_MAX:
                self._note(slot, entry, "too many of the session's holds were taken away")
                return
            left = max(0.0, answer.deadline - now()) if answer.renewed else 0.0
        elif isinstance(result, SessionLost):
            left = 0.0
        else:
            return
        number = last.number + 1 if last else 0
        self._table.write_reply(slot, Reply(entry.serial, number, entry.token, left, readings[0], readings[1], taken))
        self._note(slot, entry, "")


def _unknown_to_program(earlier: list[int], latest: list[int], last_known: int) -> list[int]:
    """Returns the holds that a session has lost after `last_known`.

    A node reports only the `latest` ones, so those of the `earlier` reply still count.
    """
    taken = latest if last_known in latest else list(dict.fromkeys(earlier + latest))
    return taken[taken.index(last_known) + 1 :] if last_known in taken else taken
