"""Writes, parses and checks the Lockd-Fence header, for both the ASGI and WSGI middleware.

    Lockd-Fence: nightly-report 42
    Lockd-Fence: stock/a 43, stock/b 43 shared
    Lockd-Fence: gpu 44 slot=0, gpu 44 slot=3

The header is a comma-separated list of up to 64 distinct locks or slots, and may be repeated. Each entry is a lock
name, whitespace and the fencing token, followed by whitespace and `shared` for a shared hold, and by whitespace and
`slot=NUMBER` for a slot. In the name, `,`, `%` and everything except visible ASCII is percent-encoded.

Rejections are application/problem+json (RFC 9457) with an additional `reason`: 409 STALE_TOKEN (with `name`, `token`
and `highest`), 428 FENCE_REQUIRED, 400 BAD_FENCE or 503 RESOURCE_EXHAUSTED.
"""

import json
import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, cast
from urllib.parse import quote, unquote_to_bytes

from lockd_client.errors import InvalidArgument
from lockd_client.fence.errors import BadFence, FenceError, FenceRequired, StaleToken, TooManyNames
from lockd_client.fence.marks import Marks, SlotMarks
from lockd_client.fence.values import Fence

if TYPE_CHECKING:
    from lockd_client.aio_locks import AsyncLock
    from lockd_client.locks import Lock

HEADER = "Lockd-Fence"
FENCES_MAX = 64
"""The maximum number of holds in a header, which is the maximum number of locks in a set."""
KEY = "lockd_client.fences"
"""The key in the ASGI scope and the WSGI environ under which handlers find a tuple of Fence objects."""
WRITING = frozenset({"DELETE", "PATCH", "POST", "PUT"})
PROBLEM_TYPE = "application/problem+json"

_ELEMENT = re.compile(
    r"((?:[!-$&-+\--~]|%[0-9A-Fa-f]{2})+)[ \t]+([1-9][0-9]{0,15})(?:[ \t]+(shared))?(?:[ \t]+slot=(0|[1-9][0-9]{0,3}))?"
)
_VISIBLE = "!\"#$&'()*+/:;<=>?@[\\]^`{|}"  # in addition to what quote() never encodes

STATUSES: dict[type[FenceError], HTTPStatus] = {
    # Not 412, which clients take for a failed If-Match and answer by fetching and retrying.
    StaleToken: HTTPStatus.CONFLICT,
    BadFence: HTTPStatus.BAD_REQUEST,
    FenceRequired: HTTPStatus.PRECONDITION_REQUIRED,
    TooManyNames: HTTPStatus.SERVICE_UNAVAILABLE,
}
REFUSALS = tuple(STATUSES)

NameOf = str | Callable[[str], str | None] | None


def header(*fences: Fence) -> dict[str, str]:
    """Return the Lockd-Fence header for these holds, or raise InvalidArgument if there are none."""
    if not fences:
        raise InvalidArgument("a header needs at least one fence")
    return {HEADER: ", ".join(map(_element, fences))}


def headers(lock: "Lock | AsyncLock") -> dict[str, str]:
    """Return the Lockd-Fence header for a held lock or set of locks, as in `requests.put(url, headers=headers(lock))`.

    A semaphore has one entry for each held slot. A tree lock appears under its prefix, so use `header()` to present its
    token for a name beneath it.

    Raises LockLost or NotOwned if the lock is not held, and InvalidArgument if there are more than 64 entries.
    """
    lock.check()
    token, held_slots = lock.token, lock.held_slots
    fences = [Fence(name, token, shared) for name, shared in lock.names if name not in held_slots]
    fences += [Fence(name, token, slot=slot) for name, slots in held_slots.items() for slot in slots]
    if len(fences) > FENCES_MAX:
        raise InvalidArgument(
            f"lock has {len(fences)} locks and slots, but a header can have only {FENCES_MAX}; "
            "pass those that the request needs to header()"
        )
    return header(*fences)


def parse(text: str) -> tuple[Fence, ...]:
    """Parse the value of a Lockd-Fence header, or raise BadFence if it is empty or malformed."""
    elements = [element for part in text.split(",") if (element := part.strip(" \t"))]
    if not 1 <= len(elements) <= FENCES_MAX:
        raise BadFence(f"It has {len(elements)} entries; it must have 1 to {FENCES_MAX}.")
    fences = tuple(map(_fence, elements))
    if len({(fence.name, fence.slot) for fence in fences}) < len(fences):
        raise BadFence("A name appears twice.")
    return fences


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """Decides which fencing tokens a request must present.

    Attributes:
        name: The lock to check. Other locks in the header are ignored. It may be a function that maps the path to a
            lock name, or to None to skip all checks for that path. If it is None, any lock that the client names is
            checked.
        methods: The HTTP methods that require an exclusive hold. For other methods, holds are checked if present.
        slots: Whether a slot of a semaphore is enough for those methods, and is checked against its own mark. Otherwise
            it counts as a shared hold.
    """

    name: NameOf
    methods: Collection[str]
    slots: bool = False

    def fences(self, method: str, path: str, lines: Sequence[str]) -> tuple[Fence, ...]:
        """Return the holds to check for a request, given the values of its Lockd-Fence headers.

        Raises BadFence for a malformed header, or FenceRequired if a required hold is missing.
        """
        name = self.name(path) if callable(self.name) else self.name
        if name is None and self.name is not None:
            return ()
        named = parse(",".join(lines)) if lines else ()
        fences = tuple(fence for fence in named if name is None or fence.name == name)
        if not self.slots:
            fences = tuple(dict.fromkeys(map(_without_slot, fences)))
        if method in self.methods and all(fence.shared for fence in fences):
            raise FenceRequired("" if name is None else f"The lock is {name!r}.")
        return fences


def check(marks: Marks, fence: Fence) -> None:
    """Check one entry of a header against its mark, or raise StaleToken."""
    if fence.slot is None:  # The application's own Marks may not have the argument.
        marks.check(fence.name, fence.token, shared=fence.shared)
    else:
        cast("SlotMarks", marks).check(fence.name, fence.token, shared=fence.shared, slot=fence.slot)


def problem(error: FenceError) -> tuple[HTTPStatus, bytes]:
    """Return the HTTP status and the JSON body of the response for one of the errors in REFUSALS."""
    status = next(status for kind, status in STATUSES.items() if isinstance(error, kind))
    members: dict[str, object] = {"title": status.phrase, "status": status, "detail": str(error)}
    members["reason"] = error.reason
    if isinstance(error, StaleToken):
        members |= {"name": error.name, "token": error.token, "highest": error.highest}
        if error.slot is not None:
            members["slot"] = error.slot
    return status, json.dumps(members).encode()


def _without_slot(fence: Fence) -> Fence:
    return fence if fence.slot is None else Fence(fence.name, fence.token, shared=True)


def _element(fence: Fence) -> str:
    slot = "" if fence.slot is None else f" slot={fence.slot}"
    return f"{quote(fence.name, safe=_VISIBLE)} {fence.token}{' shared' if fence.shared else ''}{slot}"


def _fence(element: str) -> Fence:
    found = _ELEMENT.fullmatch(element)
    if found is None:
        raise BadFence(f"Invalid entry: {element[:80]!r}.")
    slot = None if found[4] is None else int(found[4])
    try:
        return Fence(unquote_to_bytes(found[1]).decode(), int(found[2]), found[3] is not None, slot)
    except (UnicodeDecodeError, InvalidArgument) as error:
        raise BadFence(f"{element[:80]!r}: {error}") from error
