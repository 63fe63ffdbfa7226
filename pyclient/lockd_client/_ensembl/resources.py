"""Ensembl's resource locks as flows (holding.py): what ResourceLocker does, and a node's REST of the same service.

Nothing here opens a connection. The docstrings of ResourceLocker's methods say what each flow does.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from lockd_client._core.lock_state import LockSpec, lock
from lockd_client._rpc import calls, registry
from lockd_client._rpc.calls import OnAbandon
from lockd_client._rpc.registry import Entry, Kind, Removal
from lockd_client.errors import InvalidArgument
from lockd_client.values import Holder, LockAnswer, Mode, UnlockAnswer

if TYPE_CHECKING:
    from lockd_client._rpc.calls import Flow

CLIENT_NAME_MAX = 64  # characters
RESOURCE_URI_MAX = 512  # bytes of UTF-8
TOKEN_MAX = 2**53 - 1
ID_MAX = 2**64 - 1
CREATED = "resource_lock_created"  # in a hold's metadata: when it was asked for
SHOWN_MAX = 3  # of the locks that are in the way
LOOKUPS_MAX = 16  # names whose ids are asked for one by one; for more of them the registry is read
LOCKS_PER_RESOURCE_MAX = 1000  # locks of one resource that are listed

MODES = {"read": Mode.SHARED, "write": Mode.EXCLUSIVE}
_TYPES = {mode: lock_type for lock_type, mode in MODES.items()}
_DOING = {"read": "for reading", "write": "for writing"}


class LockException(Exception):
    """The resource is locked by somebody else, or what is to be deleted is locked. Nothing was changed."""


class Missing(ValueError):
    """There is nothing with this id or name."""


@dataclass(frozen=True, slots=True)
class Client:
    """What takes locks: an application, a process or a person. client_id 0: the owner of a hold that was taken
    otherwise, and that has no id.
    """

    client_id: int
    name: str

    def __repr__(self) -> str:
        return f"<Client(client_id={self.client_id}, name='{self.name}')>"

    def to_dict(self) -> dict[str, Any]:
        return {"client_id": self.client_id, "name": self.name}


@dataclass(frozen=True, slots=True)
class Resource:
    """What is locked, such as a database or a file. resource_id 0: as of a Client."""

    resource_id: int
    uri: str

    def __repr__(self) -> str:
        return f"<Resource(resource_id={self.resource_id}, uri='{self.uri}')>"

    def to_dict(self) -> dict[str, Any]:
        return {"resource_id": self.resource_id, "uri": self.uri}


@dataclass(frozen=True, slots=True)
class ResourceLock:
    """A lock that a client holds. lock_type: 'read' or 'write'. created: in UTC, without a time zone.

    resource_lock_id is the hold's fencing token: below 2^53, and greater than that of every lock taken before it.
    """

    resource_lock_id: int
    lock_type: str
    created: datetime
    client: Client
    resource: Resource

    @property
    def client_id(self) -> int:
        return self.client.client_id

    @property
    def resource_id(self) -> int:
        return self.resource.resource_id

    def __repr__(self) -> str:
        return (
            f"<ResourceLock(resource_lock_id={self.resource_lock_id}, lock_type='{self.lock_type}', "
            f"client='{self.client.name}', resource='{self.resource.uri}')>"
        )

    def to_dict(self) -> dict[str, Any]:
        return {
            "resource_lock_id": self.resource_lock_id,
            "client": self.client.to_dict(),
            "resource": self.resource.to_dict(),
            "lock_type": self.lock_type,
            "created": self.created,
        }


# ---- locks


def locking(
    client_name: object, resource_uri: object, lock_type: object, roll_back: Callable[[int], None]
) -> "Flow[ResourceLock]":
    """give_back: is given the token of a lock whose id its caller will not get.

    Registers once the lock is held: from then on nobody can delete the client or the resource.
    """
    if not isinstance(lock_type, str) or lock_type not in MODES:
        raise ValueError(f"Unsupported lock_type: {lock_type!r}; it must be 'read' or 'write'")
    client_name = client_name_of("client_name", client_name)
    resource_uri = resource_uri_of("resource_uri", resource_uri)
    created = _utc_now()
    names = ((resource_uri, MODES[lock_type] is Mode.SHARED),)
    wants = LockSpec(names=names, ttl=0, owner=client_name, metadata={CREATED: created.isoformat()})
    answer: LockAnswer = yield lock(wants, on_abandon=OnAbandon.CANCEL)
    if not answer.acquired:
        raise LockException(_conflict_message(resource_uri, lock_type, answer))
    try:
        client_id = yield registry.register(Kind.CLIENT, client_name)
        resource_id = yield registry.register(Kind.RESOURCE, resource_uri)
    except BaseException:  # Ctrl-C, too: nobody has its id, to unlock it by
        roll_back(answer.token)
        raise
    client, resource = Client(client_id, client_name), Resource(resource_id, resource_uri)
    return ResourceLock(answer.token, lock_type, created, client, resource)


def unlocking(lock_id: int) -> "Flow[None]":
    """Raises Missing and LockException."""
    if 0 < lock_id <= TOKEN_MAX:
        answer: UnlockAnswer = yield calls.unlock(lock_id)
        if answer.released:
            return
        for holder in (yield registry.hold(lock_id)):
            raise LockException(f"lock {lock_id} belongs to {holder.identity}, not to this caller")
    raise Missing(f"No lock found for ID {lock_id}")


def lock_of(lock_id: int) -> "Flow[ResourceLock | None]":
    found = (yield registry.hold(lock_id)) if 0 < lock_id <= TOKEN_MAX else ()
    locks = yield from _locks(found[:1])
    return next(iter(locks), None)


def locks_of(client_name: str | None, resource_uri: str | None, lock_type: object) -> "Flow[list[ResourceLock]]":
    mode = MODES.get(lock_type) if isinstance(lock_type, str) else None
    if lock_type is not None and mode is None:
        return []
    try:
        held = yield from _held(client_name, resource_uri, mode)
    except InvalidArgument:  # nothing has such a name
        return []
    wanted = {"owner": client_name, "name": resource_uri, "mode": mode}
    found = [each for each in held if all(value in (None, getattr(each, key)) for key, value in wanted.items())]
    return (yield from _locks(sorted(found, key=lambda holder: (holder.token, holder.name))))


def _held(client_name: str | None, resource_uri: str | None, mode: Mode | None) -> "Flow[list[Holder]]":
    """At least those that are asked for."""
    if resource_uri is not None:
        return list((yield calls.get(resource_uri, LOCKS_PER_RESOURCE_MAX)).holders)
    found: list[Holder] = []
    after = ""
    while True:
        page = yield calls.page("", after, owner=client_name or "", mode=mode, waiters=False)
        found += page.holders
        after = page.next
        if not after:
            return found


def _locks(held: Collection[Holder]) -> "Flow[list[ResourceLock]]":
    clients = yield from _ids(Kind.CLIENT, {holder.owner for holder in held})
    resources = yield from _ids(Kind.RESOURCE, {holder.name for holder in held})
    return [
        ResourceLock(
            holder.token,
            _TYPES[holder.mode],
            _created(holder),
            Client(clients.get(holder.owner, 0), holder.owner),
            Resource(resources.get(holder.name, 0), holder.name),
        )
        for holder in held
    ]


def _ids(kind: Kind, names: Collection[str]) -> "Flow[Mapping[str, int]]":
    """Of those that have one."""
    if len(names) > LOOKUPS_MAX:
        return {entry.name: entry.id for entry in (yield from entries(kind))}
    ids: dict[str, int] = {}
    for name in names:
        entry = (yield registry.find(kind, name=name)) if name else None
        if entry:
            ids[name] = entry.id
    return ids


# ---- clients and resources


def entry_of(kind: Kind, name: str) -> "Flow[Entry]":
    """The one of this name, which is made if there is none. Looks first: that takes no right to change anything."""
    entry = yield registry.find(kind, name=name)
    return entry or Entry((yield registry.register(kind, name)), name)


def entry_by_id(kind: Kind, id: int) -> "Flow[Entry | None]":
    return (yield registry.find(kind, id=id)) if 0 < id <= ID_MAX else None


def entries(kind: Kind) -> "Flow[list[Entry]]":
    """In the order of their ids."""
    found: list[Entry] = []
    after = 0
    while True:
        page, after = yield registry.page(kind, after)
        found += page
        if not after:
            return found


def deleting(kind: Kind, which: int | str) -> "Flow[None]":
    """Looks first: what is gone when it is to be removed was removed by an attempt whose answer was lost.

    which: an id or a name. Raises Missing and LockException.
    """
    if isinstance(which, str):
        entry = (yield registry.find(kind, name=which)) if which else None
    else:
        entry = yield from entry_by_id(kind, which)
    if entry is None:
        raise Missing(f"No {kind.lower()} found for {'name' if isinstance(which, str) else 'ID'} {which}")
    if (yield registry.unregister(kind, entry.id)) is Removal.IN_USE:
        raise LockException(f"{kind.capitalize()} {entry.name} has active locks")


# ---- what is given, and what is said


def client_name_of(what: str, value: object) -> str:
    """Raises ValueError. what: as messages call it."""
    return _checked(what, value, len, CLIENT_NAME_MAX, "characters")


def resource_uri_of(what: str, value: object) -> str:
    """As client_name_of."""
    return _checked(what, value, _size, RESOURCE_URI_MAX, "bytes")


def _size(text: str) -> int:
    return len(text.encode("utf-8", "surrogatepass"))


def _checked(what: str, text: object, size_of: Callable[[str], int], most: int, unit: str) -> str:
    """Control characters are a node's to refuse."""
    if not isinstance(text, str):
        raise ValueError(f"{what} must be a string of 1 to {most} {unit}, not {text!r}")
    if not 1 <= size_of(text) <= most:
        raise ValueError(f"{what} has {size_of(text)} {unit}; it must have 1 to {most}")
    return text


def _utc_now() -> datetime:
    return datetime.now(UTC).replace(tzinfo=None)


def _created(holder: Holder) -> datetime:
    """Of a hold that was taken otherwise, as far as its age tells."""
    try:
        created = datetime.fromisoformat(holder.metadata.get(CREATED, ""))
    except ValueError:
        created = None
    return created if created and created.tzinfo is None else _utc_now() - timedelta(seconds=holder.age)


def _conflict_message(resource_uri: str, lock_type: str, answer: LockAnswer) -> str:
    held = [f"{_TYPES[each.mode]} lock {each.token} of {each.owner}" for each in answer.holders]
    more = [f"{len(held) - SHOWN_MAX} more"] if len(held) > SHOWN_MAX else []
    waiting = [f"{answer.waiters} waiting"] if answer.waiters else []
    delay = ["a lock delay"] if answer.delayed_until_ms else []
    reasons = ", ".join([*held[:SHOWN_MAX], *more, *waiting, *delay])
    return f"cannot lock {resource_uri} {_DOING[lock_type]}; blocked by: {reasons}"
