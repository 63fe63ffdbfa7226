"""Builds the calls to the cluster's registry, which assigns numeric ids to Ensembl's clients and resources."""

from dataclasses import dataclass
from enum import StrEnum

from lockd_client._arguments import build
from lockd_client._rpc import methods, translate
from lockd_client._rpc.calls import PAGE, Call, Flow, all_pages
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2
from lockd_client.values import Holder


class Kind(StrEnum):
    CLIENT = "CLIENT"  # the owner label of holds
    RESOURCE = "RESOURCE"  # the name of a lock


@dataclass(frozen=True, slots=True)
class Entry:
    id: int
    name: str


_KINDS = {Kind.CLIENT: lockd_pb2.CLIENT, Kind.RESOURCE: lockd_pb2.RESOURCE}


def register(kind: Kind, name: str) -> Call[int]:
    """Returns the call that registers a name if necessary, and whose result is the name's id."""
    message = build(lockd_pb2.RegisterRequest, kind=_KINDS[kind], name=name)
    return Call(methods.REGISTER, message, lambda answer, _: int(answer.id))


def unregister(kind: Kind, id: int) -> Call[bool]:
    """Returns the call that removes an entry. Its result is False if a hold, a wait or a lock delay still uses it."""
    message = build(lockd_pb2.UnregisterRequest, kind=_KINDS[kind], id=id)
    return Call(methods.UNREGISTER, message, lambda answer, _: answer.removed or not answer.in_use)


def find(kind: Kind, *, name: str = "", id: int = 0) -> Call[Entry | None]:
    """Returns the call that looks up a registry entry by its name or by its id."""
    if not name and not id:
        raise InvalidArgument("either name or id is required")
    message = build(lockd_pb2.ListRegisteredRequest, kind=_KINDS[kind], limit=1, name=name, id=id)
    return Call(methods.LIST_REGISTERED, message, lambda answer, _: next(iter(_entries(answer)), None))


def entries(kind: Kind) -> Flow[list[Entry]]:
    """Returns all registry entries of one kind, sorted by id."""
    message = lockd_pb2.ListRegisteredRequest(kind=_KINDS[kind], limit=PAGE)
    return [entry for page in (yield from all_pages(methods.LIST_REGISTERED, message)) for entry in _entries(page)]


def _entries(answer: lockd_pb2.ListRegisteredResponse) -> list[Entry]:
    return [Entry(entry.id, entry.name) for entry in answer.entries]


def hold(token: int) -> Call[tuple[Holder, ...]]:
    """Returns the call that looks up a hold by its fencing token. The result has one Holder for each of its locks."""
    if token <= 0:
        raise InvalidArgument(f"token must be positive, not {token}")
    message = build(lockd_pb2.ListRequest, token=token)
    return Call(methods.LIST, message, lambda answer, _: translate.page_of(answer).holders)
