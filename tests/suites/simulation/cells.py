"""Spells out what a hold covers in cells, so that the referee finds conflicts without the rules for trees or slots.

A cell is one slot of one name. A plain lock covers all cells of its name, and a tree lock those of all names beneath.
"""

from collections.abc import Iterable, Mapping, Sequence

NAMES = ("a", "d/1", "d/2", "d/e/1")
SEMAPHORES = ("g", "g", "d/g")
TREES = ("d/", "d/", "d/e/")
"""A name that is listed twice is chosen twice as often."""
SLOTS_MAX = 4


def cells_of(names: Iterable[tuple[str, bool]], slots: Mapping[str, Sequence[int]]) -> dict[str, bool]:
    """Returns the cells of a hold, and for each whether it is used exclusively.

    The arguments are like `Lock.names` and `Lock.held_slots`, in which a semaphore appears as a shared name.
    """
    cells = {f"{name}#{slot}": True for name, held in slots.items() for slot in held}
    for name, is_shared in names:
        if name in SEMAPHORES and is_shared:
            continue
        covered = [each for each in (*NAMES, *SEMAPHORES) if each.startswith(name)] if name in TREES else [name]
        for cell in [f"{each}#{slot}" for each in covered for slot in range(SLOTS_MAX)]:
            cells[cell] = cells.get(cell, False) or not is_shared
    return cells
