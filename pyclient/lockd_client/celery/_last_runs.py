"""Shares among beats when each entry of the schedule was last sent.

Each entry has one run record, whose key is that time on the clock of the beat that sent it.
"""

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from typing import Any

from lockd_client import AlreadyDone, LockdClient, LockdError, RunRecord
from lockd_client.celery._names import fitted
from lockd_client.celery._versions import require_records

KEEP = timedelta(days=400)
"""This outlasts a yearly schedule."""

_log = logging.getLogger("lockd_client.celery")


class LastRuns:
    """The run records of one application's schedule. `lock_options` are for the locks that guard them."""

    def __init__(self, client: LockdClient, prefix: str, **lock_options: Any) -> None:
        self._client, self._prefix, self._lock_options = client, prefix, {"keep": KEEP, "wait": 0, **lock_options}

    def name(self, entry: str) -> str:
        return fitted(f"{self._prefix}{entry}")

    def read(self) -> dict[str, datetime]:
        """Returns the time of each entry's last run, by the name of its record."""
        require_records(self._client)
        return _latest(self._client.runs(self._prefix))

    def create(self, entry: str, time: datetime) -> None:
        """Records the time from which the first run of an entry is counted."""
        with suppress(AlreadyDone), self._client.run_lock(self.name(entry), _key(time), **self._lock_options):
            pass

    def advance(self, entry: str, previous: datetime, time: datetime, send: Callable[[], object]) -> datetime:
        """Calls `send()` and records `time`, unless the entry has been sent since `previous`.

        Returns the time of the last run. If this raises a LockdError, `send()` has not been called.
        """
        require_records(self._client)
        name = self.name(entry)
        try:
            run = self._client.run_lock(name, _key(time), **self._lock_options).__enter__()
        except AlreadyDone:
            return time
        is_sent, records = False, []
        try:
            records = list(self._client.runs(name=name))
            if (latest := _latest(records).get(name, previous)) > previous:
                return latest
            send()
            is_sent = True
            return time
        finally:
            try:
                run.release(succeeded=is_sent)
            except LockdError as error:
                _log.warning("beat: Could not record the run of %s: %s", entry, error)
            else:
                self._forget(record for record in records if is_sent and record.key != _key(time))

    def _forget(self, records: Iterable[RunRecord]) -> None:
        for record in records:
            with suppress(LockdError):  # It belongs to another identity, or the next run forgets it.
                self._client.forget_run(record.name, record.key)


def _key(time: datetime) -> str:
    return time.astimezone(timezone.utc).isoformat()


def _latest(records: Iterable[RunRecord]) -> dict[str, datetime]:
    times: dict[str, datetime] = {}
    for record in records:
        if record.succeeded:
            with suppress(ValueError):  # The record is not a beat's.
                time = datetime.fromisoformat(record.key).astimezone(timezone.utc)
                times[record.name] = max(time, times.get(record.name, time))
    return times
