"""Lists the leases of one client in the lease table, and reads the replies of the renewal process."""

import math
import pickle

from lockd_client._engine.engine import Engine
from lockd_client._engine.leases import Lease
from lockd_client._renewal import launcher as shared
from lockd_client._renewal.table import FREE, SLOTS, Entry
from lockd_client._runtime import poller
from lockd_client.clock import is_system_clock, now, system_readings


class Listing:
    """The place of one lease in the table. Its creator must hold the poller's mutex."""

    def __init__(self, launcher: shared.Launcher) -> None:
        numbers = launcher.table.numbers
        self.launcher = launcher
        self.serial = int(numbers[0]) + 1
        self.slot = launcher.free_slots.pop() if launcher.free_slots else int(numbers[1])

    def renewal(self, time: float) -> tuple[int, float] | None:
        reply = self.launcher.table.reply(self.slot, self.serial)
        if reply is None or not is_system_clock():
            return None
        boottime, raw_time = system_readings()
        left = reply.left - max(boottime - reply.boottime, raw_time - reply.raw_time)  # as the lease clock counts
        return reply.token, time + left if reply.left else -math.inf

    def remove(self) -> None:
        if self.launcher is shared.launcher:  # A forked child leaves its parent's table alone.
            with poller.current().mutex:
                self.launcher.table.write_entry(self.slot, FREE, math.inf)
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
            lease.why_alone = problem
            return
        credentials = self._engine.links.credentials
        try:
            with poller.current().mutex:
                if self._sent != (sent := (credentials, credentials.version, self._engine.clusters.id)):
                    self._send_settings()
                    self._sent = sent
                self._write(lease)
        except Exception as error:  # noqa: BLE001  # No call may fail for this, even under an audit hook or a mock.
            lease.why_alone = f"it could not be set up ({error})"

    def attend(self) -> None:
        if self._launcher is not None:
            with poller.current().mutex:
                self._launcher.attend()

    def close(self) -> None:
        if self._launcher is not None:
            for lease in self._engine.leases:
                lease.unlist()
            with poller.current().mutex:
                self._launcher.remove_client(self._number)
            self._launcher = self._sent = None

    def _send_settings(self) -> None:
        """Tells the renewal process how to reach the client's cluster."""
        engine = self._engine
        settings = engine.links.picker.endpoints, engine.links.credentials, engine.timeout, engine.clusters.chosen
        launcher = shared.launcher = shared.launcher or shared.Launcher()
        number = launcher.add_client(pickle.dumps(settings))
        if self._launcher is not None:
            launcher.remove_client(self._number)
        self._launcher, self._number = launcher, number
        for lease in engine.leases:
            if lease.listing is not None:
                self._write(lease)

    def _write(self, lease: Lease) -> None:
        launcher = self._launcher
        assert launcher is not None
        numbers, listing = launcher.table.numbers, lease.listing
        if not isinstance(listing, Listing):
            if not launcher.free_slots and numbers[1] == SLOTS:
                raise OverflowError(f"the program has more than {SLOTS:,} leases")
            listing = lease.listing = Listing(launcher)
        offset = system_readings()[0] - now()
        deadline = lease.deadline + offset
        token = lease.last_taken if lease.session_id else lease.token
        entry = Entry(
            listing.serial, self._number, lease.session_id, token, lease.ttl, deadline, lease.progress_ends + offset
        )
        launcher.table.write_entry(listing.slot, entry, deadline - lease.ttl / 2)
        numbers[1] = max(numbers[1], listing.slot + 1)
        numbers[0] = max(numbers[0], listing.serial)  # This comes last, because it makes the process scan the table.
        launcher.attend()
        lease.why_alone = launcher.problem
