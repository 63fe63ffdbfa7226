"""Sets the time zone for tests of output that contains a local time."""

import contextlib
import time
from collections.abc import Iterator

import pytest


def midday_zone() -> str:
    """Returns a value of TZ for a zone that is named UTC, but in which it is now between 12:00 and 13:00.

    The commands add the date to a time that is not today, so their output would otherwise change around midnight.
    """
    return f"UTC{time.gmtime().tm_hour - 12:+}"  # POSIX counts the hours west of Greenwich.


@contextlib.contextmanager
def time_zone(name: str) -> Iterator[None]:
    """Sets the time zone of this process, and of the processes that it starts, for the duration of the block."""
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", name)
            time.tzset()
            yield
    finally:
        time.tzset()
