"""Defines the exceptions that fences raise. The first paragraph of each docstring is also the start of its message."""

import os

from lockd_client.errors import LockdError


class FenceError(LockdError):
    """A fence rejected the request. Do not write to the protected resource."""

    default_reason = "FENCED"


class StaleToken(FenceError):
    """The fencing token is stale, because a later holder of the lock has used this resource. Do not write. Acquire the
    lock again, and reread the resource first.

    Attributes:
        name: The name of the lock, or the path of the file.
        token: The rejected fencing token.
        highest: The highest token that the fence has seen from a conflicting writer.
        slot: The slot of the semaphore that the token was checked for, or None.
    """

    default_reason = "STALE_TOKEN"

    def __init__(self, name: str, token: int, highest: int, slot: int | None = None) -> None:
        where = repr(name) if slot is None else f"{name!r}, slot {slot}"
        super().__init__(f"{where}: token {token}, the highest seen is {highest}.")
        self.name, self.token, self.highest, self.slot = name, token, highest, slot
        self.args = (name, token, highest)  # pickle recreates the error from these
        if slot is not None:
            self.args += (slot,)


class DamagedMark(FenceError):
    """The fence's mark file is damaged, so stale tokens cannot be detected. Make sure that no earlier holder is still
    writing, then delete the mark. The next write creates a new one.

    Attributes:
        path: The path of the mark file.
    """

    default_reason = "DAMAGED_MARK"

    def __init__(self, path: str | os.PathLike[str]) -> None:
        super().__init__(os.fspath(path))
        self.path = os.fspath(path)


class FenceBusy(FenceError, TimeoutError):
    """Another reader or writer was still using the file when the wait ended. The token was not checked."""

    default_reason = "FENCE_BUSY"


class TooManyNames(FenceError):
    """The in-memory fence tracks its maximum number of locks. Restrict it to one lock with name=, or raise
    names_max."""

    default_reason = "RESOURCE_EXHAUSTED"


class BadFence(FenceError, ValueError):
    """The Lockd-Fence header is malformed. It must be a comma-separated list of entries, each with a percent-encoded
    lock name, a space and the fencing token, followed by a space and `shared` for a shared lock or `slot=NUMBER` for a
    slot of a semaphore. For example: `Lockd-Fence: nightly-report 42`.
    """

    default_reason = "BAD_FENCE"


class FenceRequired(FenceError):
    """This request requires a Lockd-Fence header with a percent-encoded lock name, a space and the fencing token of an
    exclusive hold.
    """

    default_reason = "FENCE_REQUIRED"
