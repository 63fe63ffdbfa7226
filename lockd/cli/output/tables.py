"""Formats the tables of holders and waiters that `lockd list` and `lockd info` print."""

from collections.abc import Sequence
from operator import itemgetter
from typing import TYPE_CHECKING

from lockd.cli.output import terminal
from lockd.cli.output.locks import SHARED, describe_mode
from lockd.cli.output.text import aligned, duration
from lockd.escape import escaped
from lockd.run.descriptions import describe_asker

if TYPE_CHECKING:
    from lockd_client import Holder, Waiter


_LOCK_HEADINGS = ("NAME", "POSITION", "MODE", "TOKEN", "OWNER", "IDENTITY", "AGE", "REMAINING", "REASON", "ASKED BY")
_FLEXIBLE = ("NAME", "KEY", "OWNER", "IDENTITY", "REASON", "ASKED BY", "METADATA")
"""Clients choose the values of these columns, so they may be long."""

INDENT = "  "
"""The indentation of a table that stands under a title."""


def locks_table(holders: Sequence[Holder], waiters: Sequence[Waiter] = ()) -> list[str]:
    """Returns the table of `lockd list`, sorted by name, with each lock's holders and then its waiters in order."""
    has_modes = _needs_mode(holders) or _needs_mode(waiters)

    def row(each: Holder | Waiter, position: str, age: float, holder: Holder | None = None) -> tuple[str, ...]:
        return (
            escaped(each.name),
            position,
            mode_of(each) if has_modes else "",
            str(holder.token) if holder else "",
            escaped(each.owner),
            escaped(each.identity),
            duration(age),
            _remaining(holder) if holder else "",
            escaped(each.reason),
            _asker(holder) if holder else "",
        )

    rows = [((each.name, 0, each.token), row(each, "holder" if waiters else "", each.age, each)) for each in holders]
    rows += [((each.name, 1, each.position), row(each, str(each.position + 1), each.waited)) for each in waiters]
    cells = [cells for _, cells in sorted(rows, key=itemgetter(0))]
    return aligned(_LOCK_HEADINGS, cells, terminal.width(), flexible=_FLEXIBLE, last_resort=("IDENTITY", "REASON"))


def holders_table(holders: Sequence[Holder]) -> list[str]:
    """Returns the table of holders for `lockd info`. No value in it is ever shortened."""
    has_modes = _needs_mode(holders)
    rows = [
        {
            "TOKEN": str(each.token),
            "MODE": mode_of(each) if has_modes else "",
            "TREE": escaped(each.tree),
            "KEY": escaped(each.key),
            "ATTEMPT": str(each.attempt or ""),
            "OWNER": escaped(each.owner),
            "IDENTITY": escaped(each.identity),
            "AGE": duration(each.age),
            "REMAINING": _remaining(each),
            "SESSION": str(each.session_id) if each.session_id else "",
            "COUNT": str(each.count) if each.count > 1 else "",
            "LOCKS": str(each.names) if each.names > 1 else "",
            "REASON": escaped(each.reason),
            "ASKED BY": _asker(each),
            "METADATA": _metadata(each),
        }
        for each in holders
    ]
    return _fitted(rows, flexible=())


def waiters_table(waiters: Sequence[Waiter], clock_ms: int) -> list[str]:
    """Returns the table of waiters for `lockd info`, in queue order."""
    rows = [
        {
            "POSITION": str(each.position + 1),
            "MODE": mode_of(each),
            "TREE": escaped(each.tree),
            "KEY": escaped(each.key),
            "OWNER": escaped(each.owner),
            "IDENTITY": escaped(each.identity),
            "AGE": duration(each.waited),
            "TIMEOUT IN": duration(max(0, each.until_ms - clock_ms) / 1000) if each.until_ms else "",
            "SESSION": str(each.session_id) if each.session_id else "",
            "REASON": escaped(each.reason),
            "METADATA": _metadata(each),
        }
        for each in waiters
    ]
    return _fitted(rows)


def _fitted(rows: Sequence[dict[str, str]], *, flexible: Sequence[str] = _FLEXIBLE) -> list[str]:
    """Formats at least one row, each of which has its cells by heading, to fit the terminal under a title."""
    headings, cells = list(rows[0]), [list(row.values()) for row in rows]
    lines = aligned(headings, cells, terminal.width() - len(INDENT), flexible=flexible)
    return [f"{INDENT}{line}".rstrip() for line in lines]


def _needs_mode(entries: Sequence[Holder | Waiter]) -> bool:
    """Returns whether any entry is more than a plain exclusive lock."""
    return any(each.mode == SHARED or each.tree for each in entries)


def mode_of(each: Holder | Waiter) -> str:
    """Returns the mode of a holder or a waiter, for a table or a list."""
    held_slots, take = getattr(each, "held_slots", ()), getattr(each, "take", 0)
    return describe_mode(each.mode, is_tree=bool(each.tree), held_slots=held_slots, take=take)


def _asker(holder: Holder) -> str:
    return describe_asker(holder.asked) if holder.asked else ""


def _remaining(holder: Holder) -> str:
    return duration(holder.lease_remaining) if holder.ttl else "no TTL"


def _metadata(each: Holder | Waiter) -> str:
    return escaped(", ".join(f"{key}={value}" for key, value in sorted(each.metadata.items())))
