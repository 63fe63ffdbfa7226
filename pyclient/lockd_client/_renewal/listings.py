"""Lists the leases and releases of one client in the lease table, and reads the replies of the renewal process."""

import math
import pickle
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import cast

from lockd_client._engine import losses
from lockd_client._engine.engine import Engine
from lockd_client._engine.leases import Lease, Renewal
from lockd_client._engine.operation import Operation
from lockd_client._grpc.protocol import opening
from lockd_client._renewal import launcher as shared
from lockd_client._renewal.header import SLOTS
from lockd_client._renewal.stopgap import Route
from lockd_client._renewal.table import Entry
from lockd_client._rpc.channel_pool import CLUSTER_HEADER
from lockd_client._rpc.methods import KEEP_ALIVE, RENEW
from lockd_client._runtime import poller
from lockd_client.clock import is_system_clock, now, now_and_boottime, system_readings
from lockd_client.proto.lockd_pb2 import UnlockRequest

PREPARE_AFTER_S = 1.0
"""The renewal process imports the client once a hold has lasted this long. When that hold's lease is overdue, the host
may be too busy for the import, or the program's environment may have been deleted.
"""
RELEASE_WITHIN_S = 1.0
"""The renewal process sends a release that the program has not completed in this time."""


class Listing:
    """The place of one lease or release in the table. Its creator must hold the poller's mutex."""

    def __init__(self, launcher: shared.Launcher) -> None:
        header = launcher.table.header
        self.launcher = launcher
        self.slot = launcher.free_slots.pop() if launcher.free_slots else header.slots_used
        self.serial = header.last_serial + 1
        self._is_published = False
        if self.slot == SLOTS:
            raise OverflowError(f"the program has more than {SLOTS:,} leases")

    def write(self, entry: Entry, *, overdue_at: float, prepare_at: float) -> None:
        """Writes the entry. `prepare_at` counts only the first time. The caller must hold the poller's mutex."""
        header = self.launcher.table.header
        self.launcher.table.write_entry(self.slot, entry)
        header.overdue_at[self.slot] = overdue_at
        if not self._is_published:
            self._is_published = True
            header.prepare_at[self.slot] = prepare_at
            if self.slot == header.slots_used:
                header.slots_used = self.slot + 1
            header.last_serial = self.serial  # This comes last, because it makes the process scan the table.
        self.launcher.ensure_running()

    def restart_hold_timer(self, *, has_holds: bool) -> None:
        if self.launcher is shared.launcher:
            prepare_at = system_readings()[0] + PREPARE_AFTER_S if has_holds else math.inf
            self.launcher.table.header.prepare_at[self.slot] = prepare_at

    def renewal(self, time: float) -> Renewal | None:
        reply = self.launcher.table.reply(self.slot, self.serial)
        if reply is None or not is_system_clock():
            return None
        boottime, raw_time = system_readings()
        left = reply.left - max(boottime - reply.boottime, raw_time - reply.raw_time)  # as the lease clock counts
        return Renewal(reply.token, time + left if reply.left else -math.inf, reply.taken)

    def why_not_renewed(self, since: float, deadline: float) -> str:
        if self.launcher is not shared.launcher:
            return ""
        table, offset = self.launcher.table, system_readings()[0] - now()
        with poller.current().mutex:
            if problem := self.launcher.problem_since(since + offset):
                return losses.process_failed(problem)
        if (note := table.note(self.slot, self.serial)) and note.text and note.boottime > since + offset:
            return losses.process_unanswered(note.text)
        return losses.PROCESS_NOT_READY if table.header.ready_at > deadline + offset else ""

    def has_reply(self) -> bool:
        return self.launcher.table.reply(self.slot, self.serial) is not None

    def remove(self) -> None:
        if self.launcher is shared.launcher:  # A forked child leaves its parent's table alone.
            with poller.current().mutex:
                header = self.launcher.table.header
                header.overdue_at[self.slot] = header.prepare_at[self.slot] = math.inf
                self.launcher.free_slots.append(self.slot)


class Lister:
    """Keeps the table up to date for one client. The engine must be locked, and no method raises."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._launcher: shared.Launcher | None = None
        self._number = 0  # that of the client's settings
        self._sent: object = None  # It changes when the settings must be sent again.

    def update(self, lease: Lease) -> None:
        """Lists a lease as it is now, or removes it if the client no longer renews it."""
        if not lease.renews or not is_system_clock():
            lease.has_expired(now())  # This reads the last reply.
            lease.unlist()
            return
        if shared.launcher is None and (problem := shared.why_unavailable()):
            lease.why_unlisted = problem
            return
        try:
            with poller.current().mutex:
                self._write_lease(self._current_launcher(), lease)
        except Exception as error:  # noqa: BLE001  # No call may fail for this, even under an audit hook or a mock.
            lease.why_unlisted = f"it could not be set up ({error})"

    def add_release(self, release: Operation) -> None:
        """Lists a release that nobody waits for, since the program may keep the GIL before it has been sent."""
        if not is_system_clock() or (shared.launcher is None and shared.why_unavailable()):
            return
        with suppress(Exception), poller.current().mutex:  # as in update()
            self._write_release(self._current_launcher(), release)

    def ensure_running(self) -> None:
        if self._launcher is not None:
            with poller.current().mutex:
                self._launcher.ensure_running()

    def close(self) -> None:
        if self._launcher is not None:
            for lease in self._engine.leases:
                lease.unlist()
            with poller.current().mutex:
                self._launcher.remove_client(self._number)
            self._launcher = self._sent = None

    def _current_launcher(self) -> shared.Launcher:
        """Returns the launcher, after telling it how to reach the client's cluster if that has changed."""
        engine = self._engine
        credentials = engine.links.credentials
        sent = credentials, credentials.version, engine.clusters.id
        if self._launcher is not None and self._sent == sent:
            return self._launcher

        settings = engine.links.picker.endpoints, credentials, engine.timeout, engine.clusters.chosen
        # The renewal process loads the two parts at different times.
        parts = pickle.dumps(list(self._routes())), pickle.dumps(settings)
        launcher = shared.launcher = shared.launcher or shared.Launcher()
        number = launcher.add_client(pickle.dumps(parts))
        if self._launcher is not None:
            launcher.remove_client(self._number)
        self._launcher, self._number = launcher, number
        for lease in engine.leases:
            if lease.listing is not None:
                self._write_lease(launcher, lease)
        for release in engine.releases:
            if release.listing is not None:
                self._write_release(launcher, release)
        self._sent = sent
        return launcher

    def _routes(self) -> Iterator[Route]:
        """Yields a route to each endpoint. Only the cluster's ID keeps another cluster from taking such a call."""
        credentials, cluster_id = self._engine.links.credentials, self._engine.clusters.id
        metadata = [*(credentials.metadata or ()), (CLUSTER_HEADER, cluster_id)]
        for endpoint in self._engine.links.picker.endpoints if cluster_id else ():
            host, _, port = endpoint.rpartition(":")
            start = partial(opening, endpoint, metadata=metadata, is_secure=credentials.pem is not None)
            yield Route(host.strip("[]"), int(port), credentials.pem, start(RENEW.path), start(KEEP_ALIVE.path))

    def _write_lease(self, launcher: shared.Launcher, lease: Lease) -> None:
        listing = lease.listing
        if not isinstance(listing, Listing):
            listing = lease.listing = Listing(launcher)
        time, boottime = now_and_boottime()
        offset = boottime - time
        deadline = lease.deadline + offset
        token = lease.last_taken if lease.session_id else lease.token
        entry = Entry(
            listing.serial, self._number, lease.session_id, token, lease.ttl, deadline, lease.progress_ends + offset
        )
        prepare_at = math.inf if lease.session_id and not lease.has_holds else boottime + PREPARE_AFTER_S
        listing.write(entry, overdue_at=deadline - lease.ttl / 2, prepare_at=prepare_at)

    def _write_release(self, launcher: shared.Launcher, release: Operation) -> None:
        if (request := release.request or self._engine.assign_id(release, now())) is None:
            return
        listing = release.listing
        if not isinstance(listing, Listing):
            listing = release.listing = Listing(launcher)
        token = cast("UnlockRequest", release.call.message).token
        request_id = request.client, request.sequence, request.not_after_ms
        entry = Entry(listing.serial, self._number, 0, token, 0, math.inf, math.inf, *request_id)
        listing.write(entry, overdue_at=system_readings()[0] + RELEASE_WITHIN_S, prepare_at=math.inf)
