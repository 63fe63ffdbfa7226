"""Validates the arguments that give a lock a run record."""

from datetime import timedelta, tzinfo

from lockd_client._core.periods import DAY_S, checked_schedule, in_units
from lockd_client._rpc.arguments import milliseconds, seconds, wrong_type
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2

KEY_BYTES_MAX = 256
ATTEMPTS_MAX = 2**32 - 1
KEEP_MAX_S = 3650 * DAY_S


class RunSpec:
    """Says which work a lock is for, by a fixed `key` or by a `schedule`. The constructor raises InvalidArgument."""

    ends_with_block = True
    """This is false if the caller of `__enter__()` records the success itself, after any transaction has ended."""

    def __init__(
        self,
        key: str | None,
        *,
        every: float | timedelta | None,
        timezone: str | tzinfo | None,
        keep: float | timedelta | None,
        attempts: int | None,
    ) -> None:
        if key is not None and every is not None:
            raise InvalidArgument("key and every cannot be combined: put the key into the name of a periodic job")
        if every is None and timezone is not None:
            raise InvalidArgument("timezone requires every")
        self.key = checked_key(key) if every is None else ""
        self.schedule = None if every is None else checked_schedule(every, timezone)
        self.keep = _checked_keep(keep, self.schedule.length if self.schedule else 0)
        self.attempts = _checked_attempts(attempts)

    def write(self, message: lockd_pb2.LockRequest) -> None:
        """Adds these arguments to a request for an exclusive lock. With a schedule, the caller sets `key` first."""
        message.mode, message.key = lockd_pb2.ONCE, self.key
        message.keep_ms, message.max_attempts = milliseconds(self.keep), self.attempts
        message.period_ms = 1000 * self.schedule.length if self.schedule else 0


def checked_key(key: object) -> str:
    """Returns the key of a run record, or raises InvalidArgument. The node checks its characters."""
    if not isinstance(key, str):
        raise wrong_type("key", "a str", key)
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise InvalidArgument("key must be valid UTF-8") from None
    if not 1 <= size <= KEY_BYTES_MAX:
        raise InvalidArgument(
            f"key {f'has {size} bytes' if size else 'is empty'}; it must be 1 to {KEY_BYTES_MAX} bytes"
        )
    return key


def _checked_keep(keep: float | timedelta | None, period: int) -> float:
    if keep is None:
        return 0.0  # The node chooses.
    duration = seconds(keep, "keep", allow_zero=False)
    if duration > KEEP_MAX_S:
        raise InvalidArgument(f"keep is {in_units(duration)}; it must be at most {in_units(KEEP_MAX_S)}")
    if duration < 2 * period:  # Daylight saving and clock skew make a key last longer than its period.
        raise InvalidArgument(
            f"keep is {in_units(duration)}; it must be at least two periods of {in_units(period)}, or the work could "
            "succeed twice in one period"
        )
    return duration


def _checked_attempts(attempts: object) -> int:
    if attempts is None:
        return 0
    if not isinstance(attempts, int) or isinstance(attempts, bool):
        raise wrong_type("attempts", "an int", attempts)
    if not 1 <= attempts <= ATTEMPTS_MAX:
        raise InvalidArgument(f"attempts must be from 1 to {ATTEMPTS_MAX}, not {attempts}")
    return attempts
