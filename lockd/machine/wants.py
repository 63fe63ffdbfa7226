"""Defines when two wants conflict, and when a hold already covers a want."""

from lockd.machine.commands import Mode, Slots, Want

PLAIN_MODES = frozenset({Mode.EXCLUSIVE, Mode.SHARED})
TREE_MODES = frozenset({Mode.EXCLUSIVE_TREE, Mode.SHARED_TREE})
EXCLUSIVE_MODES = frozenset({Mode.EXCLUSIVE, Mode.EXCLUSIVE_TREE})
SHARED_MODES = frozenset({Mode.SHARED, Mode.SHARED_TREE})

CONFLICTS: dict[Mode, frozenset[Mode]] = {
    **dict.fromkeys(EXCLUSIVE_MODES, frozenset(Mode)),
    **dict.fromkeys(SHARED_MODES, frozenset(Mode) - SHARED_MODES),
    Mode.SLOTS: frozenset(Mode) - {Mode.SLOTS},
}
"""The modes with which each mode conflicts. blocking.py decides between requests for slots."""


def is_plain(wants: tuple[Want, ...]) -> bool:
    """Returns whether none of the wants is for slots or for a tree."""
    return PLAIN_MODES.issuperset([mode for _, mode in wants])


def contains(outer: Want, inner: Want) -> bool:
    """Returns whether `outer` includes every lock name that `inner` stands for."""
    if outer.mode in TREE_MODES:
        return inner.name.startswith(outer.name)
    return inner.name == outer.name and inner.mode not in TREE_MODES


def overlap(one: Want, other: Want) -> bool:
    """Returns whether two wants have a lock name in common."""
    return contains(one, other) or contains(other, one)


def conflict(one: Want, other: Want) -> bool:
    """Returns whether two wants have a lock name in common, and modes that exclude each other."""
    return other.mode in CONFLICTS[one.mode] and overlap(one, other)


def slots_of(slots: tuple[Slots, ...], name: str) -> Slots | None:
    """Returns the entry for one semaphore from the `slots` of a request or hold."""
    return next((entry for entry in slots if entry.name == name), None)


def covers(held: tuple[Want, ...], held_slots: tuple[Slots, ...], want: Want, slots: tuple[Slots, ...]) -> bool:
    """Returns whether a hold already has everything that one want of a request asks for."""
    if want.mode is Mode.SLOTS:
        present, wanted = slots_of(held_slots, want.name), slots_of(slots, want.name)
        return present is not None and wanted is not None and present.take >= wanted.take
    return any(
        contains(each, want) and (each.mode in EXCLUSIVE_MODES or {each.mode, want.mode} <= SHARED_MODES)
        for each in held
    )
