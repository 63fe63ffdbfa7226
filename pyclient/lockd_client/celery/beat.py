"""Defines a scheduler for Celery beat that can run on several hosts, of which one sends the tasks."""

import logging
from contextlib import suppress
from functools import cached_property
from typing import Any

from celery.beat import PersistentScheduler

from lockd_client import Lock, LockdError, LockLost
from lockd_client.celery.clients import TEMPORARY, get_client, prefix

TTL_S = 10.0
"""The default of the setting `lockd_beat_ttl`."""
POLL_S = 1.0
"""The longest time between two attempts of a standby to become active."""
STUCK_S = 60.0
"""An active beat gives up its lock if it is stuck for this long, for example on an unreachable broker."""

_log = logging.getLogger("lockd_client.celery")


class SingleScheduler(PersistentScheduler):  # type: ignore[misc]  # Celery has no types.
    """A beat scheduler that sends tasks only while it holds a lock.

    A standby follows the schedule without sending, so that it does not repeat earlier tasks when it takes over. While
    lockd is unreachable, the schedule pauses, and each task that became due is sent once afterwards.
    """

    _is_active = False

    @cached_property
    def _lock(self) -> Lock:
        ttl = self.app.conf.get("lockd_beat_ttl", TTL_S)
        return get_client(self.app).elect(
            f"{prefix(self.app)}beat", ttl=ttl, reason="celery beat", progress_within=STUCK_S
        )

    def tick(self, *args: Any, **kwargs: Any) -> float:
        try:
            self._campaign()
        except TEMPORARY as error:
            _log.warning("beat: Pausing the schedule, because lockd did not respond: %s", error)
            return POLL_S
        return float(min(super().tick(*args, **kwargs), POLL_S))

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        if self._lock.owned:
            super().apply_entry(entry, producer)
        else:
            _log.debug("beat: Leaving %s to the active beat.", entry.name)

    def close(self) -> None:
        try:
            super().close()
        finally:
            self._resign()

    def _campaign(self) -> None:
        """Keeps the lock, or tries once to acquire it."""
        if self._is_active:
            try:
                self._lock.progress()
                return
            except LockLost:
                _log.warning("beat: The lock was lost, so this beat is now a standby.")
                self._resign()
        self._is_active = self._lock.acquire(blocking=False)
        if self._is_active:
            _log.info("beat: This beat is now the active one.")

    def _resign(self) -> None:
        if self._is_active:
            self._is_active = False
            with suppress(LockdError):  # The lock is lost already, or will expire.
                self._lock.release()
