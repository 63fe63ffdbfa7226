"""Validates, converts and compares the items that a hold consists of: named locks, tree locks and slots."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from types import MappingProxyType

from lockd_client._arguments import build, check_slot_count, wrong_type
from lockd_client._rpc import translate
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2
from lockd_client.values import Slots, Tree

Item = tuple[str, bool] | Tree | Slots
"""One lock of a hold. A plain lock is a `(name, shared)` pair."""
Items = tuple[Item, ...]
HeldSlots = Mapping[str, tuple[int, ...]]
"""The slot numbers of a hold, by semaphore name."""

NO_SLOTS: HeldSlots = MappingProxyType({})


def lock_items(names: Iterable[str | Item]) -> Items:
    """Converts the `names` argument of `lock_all()` or `convert()` to items, or raises InvalidArgument."""
    if isinstance(names, str | Slots | Tree):
        raise InvalidArgument(f"names must be a list, as in lock_all([{names!r}])")
    if not isinstance(names, Iterable):
        raise wrong_type("names", "a list", names)
    items: list[Item] = []
    for index, item in enumerate(names):
        match item:
            case str():
                items.append((item, False))
            case Slots():
                items.append(checked_slots(item, f"names[{index}]."))
            case Tree():
                items.append(checked_tree(item, f"names[{index}].prefix"))
            case [str() | bytes() as name, shared, *_]:
                items.append((name, bool(shared)))
            case _:
                raise wrong_type(f"names[{index}]", "a str, a (name, shared) pair, Slots or Tree", item)
    if not items:
        raise InvalidArgument("names must not be empty")
    return tuple(items)


def checked_slots(item: Slots, where: str = "") -> Slots:
    """Returns a valid request for slots, or raises InvalidArgument. `where` precedes the field's name in errors."""
    if not isinstance(item.name, str):
        raise wrong_type(f"{where}name", "a str", item.name)
    check_slot_count(item.take, f"{where}take")
    if item.slots is not None:
        check_slot_count(item.slots, f"{where}slots")
        if item.take > item.slots:
            raise InvalidArgument(f"{where}take must be at most slots ({item.slots}), not {item.take}")
    return item


def checked_tree(item: Tree, name: str) -> Tree:
    """Returns a valid request for a tree lock, or raises InvalidArgument about the argument `name`."""
    if not isinstance(item.prefix, str):
        raise wrong_type(name, "a str", item.prefix)
    if not item.prefix:
        raise InvalidArgument(f"{name} must not be empty, because a tree lock cannot cover all names")
    return item


def pair_of(item: Item) -> tuple[str, bool]:
    """Returns the name or prefix of an item, and whether others can hold it at the same time."""
    match item:
        case Slots():
            return item.name, True
        case Tree():
            return item.prefix, bool(item.shared)
        case _:
            return item


def want_message(item: Item) -> lockd_pb2.Want:
    match item:
        case Slots():
            return build(lockd_pb2.Want, name=item.name, mode=lockd_pb2.SLOTS, take=item.take, slots=item.slots or 0)
        case Tree():
            mode = lockd_pb2.SHARED_TREE if item.shared else lockd_pb2.EXCLUSIVE_TREE
            return build(lockd_pb2.Want, name=item.prefix, mode=mode)
        case _:
            return build(lockd_pb2.Want, name=item[0], mode=translate.mode_message(item[1]))


def item_of(want: lockd_pb2.Want) -> Item:
    """Converts one of the granted locks in a response."""
    if want.held_slots:
        return Slots(want.name, want.slots or None, len(want.held_slots))
    shared = want.mode == lockd_pb2.SHARED
    return Tree(want.tree, shared) if want.tree else (want.name, shared)


def slots_in(granted: Iterable[lockd_pb2.Want]) -> HeldSlots:
    return MappingProxyType({want.name: tuple(want.held_slots) for want in granted if want.held_slots})


def in_mode(items: Items, *, shared: bool) -> Items:
    """Returns the items with all locks and tree locks in one mode. Slots have no mode and stay as they are."""
    if all(isinstance(item, Slots) for item in items):
        raise InvalidArgument("a semaphore cannot be upgraded or downgraded; use convert() to change its slots")
    return tuple(_in_mode(item, shared) for item in items)


def _in_mode(item: Item, shared: bool) -> Item:
    match item:
        case Slots():
            return item
        case Tree():
            return replace(item, shared=shared)
        case _:
            return item[0], shared


def common_items(before: Items, after: Items) -> Items:
    """Returns what is held whether or not a conversion from `before` to `after` has taken effect."""
    kept = [item for item in before if any(_covers(other, item) for other in after)]
    reduced = [item for item in after if any(_covers(other, item) for other in before)]
    return (*kept, *(item for item in reduced if not any(_covers(other, item) for other in kept)))


def kept_slots(held: HeldSlots, after: Items) -> HeldSlots:
    """Returns the slots that a conversion certainly keeps. If it takes fewer, only the cluster knows which stay."""
    take = {item.name: item.take for item in after if isinstance(item, Slots)}
    return MappingProxyType({name: slots for name, slots in held.items() if take.get(name, 0) >= len(slots)})


def _covers(whole: Item, part: Item) -> bool:
    """Returns whether holding `whole` gives at least the rights of holding `part`."""
    if isinstance(whole, Slots) and isinstance(part, Slots):
        return whole.name == part.name and whole.take >= part.take
    if isinstance(whole, Slots) or isinstance(part, Slots):
        return False
    (name, shared), (part_name, part_shared) = pair_of(whole), pair_of(part)
    if shared and not part_shared:
        return False
    if isinstance(whole, Tree):
        return part_name.startswith(name)
    return name == part_name and not isinstance(part, Tree)
