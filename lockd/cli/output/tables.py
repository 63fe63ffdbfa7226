"""Formats the tables of holders and waiters that `lockd list` and `lockd info` print."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from lockd.cli.output import terminal
from lockd.cli.output.locks import SHARED
from lockd.cli.output.text import aligned, duration
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, Waiter


_LISTED = ("NAME", "POSITION", "MODE", "TOKEN", "OWNER", "IDENTITY", "AGE", "REMAINING", "REASON")
_HELD = ("TOKEN", "MODE", "OWNER", "IDENTITY", "AGE", "REMAINING", "SESSION", "COUNT", "LOCKS", "REASON", "METADATA")
_WAITING = ("POSITION", "MODE", "OWNER", "IDENTITY", "AGE", "TIMEOUT IN", "SESSION", "REASON", "METADATA")
_FLEXIBLE = ("NAME", "OWNER", "IDENTITY", "REASON", "METADATA")  # Clients choose these values, so they may be long.

INDENT = "  "
"""The indentation of a table that stands under a title."""


def locks_table(holders: "Sequence[Holder]", waiters: "Sequence[Waiter]" = ()) -> list[str]:
    """Returns the table of `lockd list`, sorted by name, with each lock's holders and then its waiters in order."""
    shared = _any_shared(holders) or _any_shared(waiters)
    rows = [
        (
            (each.name, 0, each.token),
            (
                escaped(each.name),
                "holder" if waiters else "",
                _mode(each, shared),
                str(each.token),
                escaped(each.owner),
                escaped(each.identity),
                duration(each.age),
                _remaining(each),
                escaped(each.reason),
            ),
        )
        for each in holders
    ] + [
        (
            (each.name, 1, each.position),
            (
                escaped(each.name),
                str(each.position + 1),
                _mode(each, shared),
                "",
                escaped(each.owner),
                escaped(each.identity),
                duration(each.waited),
                "",
                escaped(each.reason),
            ),
        )
        for each in waiters
    ]
    return _fitted(
        _LISTED, [row for _, row in sorted(rows, key=lambda pair: pair[0])], last_resort=("IDENTITY", "REASON")
    )


def holders_table(holders: "Sequence[Holder]") -> list[str]:
    """Returns the table of holders for `lockd info`. No value in it is ever shortened."""
    shared = _any_shared(holders)
    rows = [
        (
            str(each.token),
            _mode(each, shared),
            escaped(each.owner),
            escaped(each.identity),
            duration(each.age),
            _remaining(each),
            str(each.session_id) if each.session_id else "",
            str(each.count) if each.count > 1 else "",
            str(each.names) if each.names > 1 else "",
            escaped(each.reason),
            _metadata(each),
        )
        for each in holders
    ]
    return _fitted(_HELD, rows, indent=INDENT, flexible=())


def waiters_table(waiters: "Sequence[Waiter]", clock_ms: int) -> list[str]:
    """Returns the table of waiters for `lockd info`, in queue order."""
    rows = [
        (
            str(each.position + 1),
            each.mode.lower(),
            escaped(each.owner),
            escaped(each.identity),
            duration(each.waited),
            duration(max(0, each.until_ms - clock_ms) / 1000) if each.until_ms else "",
            str(each.session_id) if each.session_id else "",
            escaped(each.reason),
            _metadata(each),
        )
        for each in waiters
    ]
    return _fitted(_WAITING, rows, indent=INDENT)


def _fitted(
    headings: Sequence[str],
    rows: Sequence[Sequence[str]],
    *,
    indent: str = "",
    flexible: Sequence[str] = _FLEXIBLE,
    last_resort: Sequence[str] = (),
) -> list[str]:
    lines = aligned(headings, rows, terminal.width() - len(indent), flexible=flexible, last_resort=last_resort)
    return [f"{indent}{line}".rstrip() for line in lines]


def _any_shared(entries: "Sequence[Holder | Waiter]") -> bool:
    return any(each.mode == SHARED for each in entries)


def _mode(each: "Holder | Waiter", is_shown: bool) -> str:
    return each.mode.lower() if is_shown else ""


def _remaining(holder: "Holder") -> str:
    return duration(holder.lease_remaining) if holder.ttl else "no TTL"


def _metadata(each: "Holder | Waiter") -> str:
    return escaped(", ".join(f"{key}={value}" for key, value in sorted(each.metadata.items())))
