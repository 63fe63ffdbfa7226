"""Formats the tables of holders and waiters that `lockd list` and `lockd info` print."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from lockd.cli.output import terminal
from lockd.cli.output.locks import SHARED, describe_mode
from lockd.cli.output.text import aligned, duration
from lockd.escape import escaped
from lockd.run.descriptions import describe_asker

if TYPE_CHECKING:
    from lockd_client import Holder, Waiter


_LISTED = ("NAME", "POSITION", "MODE", "TOKEN", "OWNER", "IDENTITY", "AGE", "REMAINING", "REASON", "ASKED BY")
_HELD = (
    "TOKEN",
    "MODE",
    "TREE",
    "KEY",
    "ATTEMPT",
    "OWNER",
    "IDENTITY",
    "AGE",
    "REMAINING",
    "SESSION",
    "COUNT",
    "LOCKS",
    "REASON",
    "ASKED BY",
    "METADATA",
)
_WAITING = (
    "POSITION",
    "MODE",
    "TREE",
    "KEY",
    "OWNER",
    "IDENTITY",
    "AGE",
    "TIMEOUT IN",
    "SESSION",
    "REASON",
    "METADATA",
)
_FLEXIBLE = ("NAME", "KEY", "OWNER", "IDENTITY", "REASON", "ASKED BY", "METADATA")
"""Clients choose the values of these columns, so they may be long."""

INDENT = "  "
"""The indentation of a table that stands under a title."""


def locks_table(holders: "Sequence[Holder]", waiters: "Sequence[Waiter]" = ()) -> list[str]:
    """Returns the table of `lockd list`, sorted by name, with each lock's holders and then its waiters in order."""
    has_modes = _needs_mode(holders) or _needs_mode(waiters)
    rows = [
        (
            (each.name, 0, each.token),
            (
                escaped(each.name),
                "holder" if waiters else "",
                mode_of(each) if has_modes else "",
                str(each.token),
                escaped(each.owner),
                escaped(each.identity),
                duration(each.age),
                _remaining(each),
                escaped(each.reason),
                _asker(each),
            ),
        )
        for each in holders
    ] + [
        (
            (each.name, 1, each.position),
            (
                escaped(each.name),
                str(each.position + 1),
                mode_of(each) if has_modes else "",
                "",
                escaped(each.owner),
                escaped(each.identity),
                duration(each.waited),
                "",
                escaped(each.reason),
                "",
            ),
        )
        for each in waiters
    ]
    return _fitted(
        _LISTED, [row for _, row in sorted(rows, key=lambda pair: pair[0])], last_resort=("IDENTITY", "REASON")
    )


def holders_table(holders: "Sequence[Holder]") -> list[str]:
    """Returns the table of holders for `lockd info`. No value in it is ever shortened."""
    has_modes = _needs_mode(holders)
    rows = [
        (
            str(each.token),
            mode_of(each) if has_modes else "",
            escaped(each.tree),
            escaped(each.key),
            str(each.attempt or ""),
            escaped(each.owner),
            escaped(each.identity),
            duration(each.age),
            _remaining(each),
            str(each.session_id) if each.session_id else "",
            str(each.count) if each.count > 1 else "",
            str(each.names) if each.names > 1 else "",
            escaped(each.reason),
            _asker(each),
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
            mode_of(each),
            escaped(each.tree),
            escaped(each.key),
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


def _needs_mode(entries: "Sequence[Holder | Waiter]") -> bool:
    """Returns whether any entry is more than a plain exclusive lock."""
    return any(each.mode == SHARED or each.tree for each in entries)


def mode_of(each: "Holder | Waiter") -> str:
    """Returns the mode of a holder or a waiter, for a table or a list."""
    held_slots, take = getattr(each, "held_slots", ()), getattr(each, "take", 0)
    return describe_mode(each.mode, is_tree=bool(each.tree), held_slots=held_slots, take=take)


def _asker(holder: "Holder") -> str:
    return describe_asker(holder.asked) if holder.asked else ""


def _remaining(holder: "Holder") -> str:
    return duration(holder.lease_remaining) if holder.ttl else "no TTL"


def _metadata(each: "Holder | Waiter") -> str:
    return escaped(", ".join(f"{key}={value}" for key, value in sorted(each.metadata.items())))
