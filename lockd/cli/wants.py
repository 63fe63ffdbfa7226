"""Defines the options that say which locks a command wants, and in which modes."""

from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

import click

from lockd.cli import exits
from lockd.cli.options import combined
from lockd.cli.output.locks import SHARED
from lockd.cli.params import SIZE, SLOT_OF
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, LockdClient, LockInfo, Slots, Tree

MODE_PARAMETERS = ("shared", "tree", "slots", "take", "slot_of")

mode_options = combined(
    click.option("-s", "--shared", is_flag=True, help="Acquire the lock in shared mode."),
    click.option("--tree", is_flag=True, help="Lock every name that begins with NAME."),
    click.option(
        "--slots",
        type=SIZE,
        metavar="N",
        help="Use NAME as a semaphore with N slots. If an admin has set a lower size, that size applies.",
    ),
    click.option(
        "--take",
        type=SIZE,
        metavar="N",
        help="Take N slots of the semaphore NAME. Without --slots, it needs a size (`lockd slots set`). Default: 1.",
    ),
    click.option(
        "--slot-of",
        type=SLOT_OF,
        multiple=True,
        metavar="NAME[=N]",
        help="Also take one slot of this semaphore, which has N slots or the size that an admin has set. Repeatable.",
    ),
)


class Want(NamedTuple):
    """One lock that a command wants. `take` is 0 unless it is a semaphore."""

    name: str
    shared: bool = False
    tree: bool = False
    slots: int | None = None
    take: int = 0

    @property
    def mode(self) -> str:
        """The mode that the hold has in a node's responses, where slots count as shared."""
        return SHARED if self.shared or self.take else "EXCLUSIVE"

    def for_client(self) -> tuple[str, bool] | Slots | Tree:
        """Returns the item for the client's `lock_all()` or `convert()`."""
        from lockd_client import Slots, Tree

        if self.take:
            return Slots(self.name, self.slots, self.take)
        return Tree(self.name, self.shared) if self.tree else (self.name, self.shared)

    def conflicts_with(self, holder: Holder) -> bool:
        """Returns whether a holder of the same name must release it first. A holder of other slots need not."""
        if self.take or holder.held_slots:
            return not (self.take and holder.held_slots)
        return not (self.shared and holder.mode == SHARED)

    def blocked_by(self, holders: list[Holder], size: int) -> list[Holder]:
        """Returns the holders that block this lock even if nobody else holds it. `size` is the admin's, or 0."""
        limit = min(filter(None, (self.slots, size)), default=0)
        held = sum(slot < limit for holder in holders for slot in holder.held_slots)
        lacks_slots = limit - held < self.take <= limit
        return [holder for holder in holders if lacks_slots or self.conflicts_with(holder)]

    def fetch(self, client: LockdClient, limit: int | None = 100, *, scanned: int | None = None) -> LockInfo:
        """Fetches the state of the lock. For a tree lock, `holders` includes the conflicting holders beneath it.

        With `scanned`, only that many holds beneath a tree are examined, so its count can be too low.
        """
        info = client.get(self.name, limit=limit)
        if not self.tree:
            return info
        listed = islice(client.list(self.name), scanned)
        beneath = [each for each in listed if not self.name.startswith(each.name) and self.conflicts_with(each)]
        return replace(info, holders=(*info.holders, *beneath)[:limit], holders_count=info.holders_count + len(beneath))


def parse_wants(
    names: tuple[str, ...],
    shared: bool,
    tree: bool,
    slots: int | None,
    take: int | None,
    slot_of: tuple[tuple[str, int | None], ...],
) -> tuple[Want, ...]:
    """Combines the names with the values of `mode_options`. Exits if they contradict each other."""
    semaphore = "--slots" if slots else "--take" if take else ""
    other = "--shared" if shared else "--tree" if tree else ""
    if semaphore and other:
        raise click.UsageError(f"{semaphore} and {other} cannot be combined")
    if not names and (semaphore or other or not slot_of):
        context = click.get_current_context()
        raise click.MissingParameter(ctx=context, param=next(p for p in context.command.params if p.name == "names"))
    if slots and take and take > slots:
        exits.fail(f"--take is {take}, but it must be at most --slots, which is {slots}", exits.DATA)
    wants = [Want(name, shared, tree, slots, (take or 1) if semaphore else 0) for name in names]
    for name, size in slot_of:
        if any(want.name == name for want in wants):
            exits.fail(f"{escaped(name)} is named twice. To take several of its slots, use --take", exits.DATA)
        wants.append(Want(name, slots=size, take=1))
    return tuple(wants)


def describe_too_few_slots(client: LockdClient, wants: tuple[Want, ...]) -> str:
    """Returns the message for a request that was refused because a semaphore is too small or has no size."""
    for want in (each for each in wants if each.take):
        name, size = escaped(want.name), client.get(want.name, limit=1).size
        if not size and not want.slots:
            return f"{name} has no size. Pass --slots N (or --slot-of NAME=N), or set one with `lockd slots set`"
        if size and want.take > size:
            return f"--take is {want.take}, but an admin has set the size of {name} to {size}"
    return "a semaphore had too few slots, but its size has changed since; try again"
