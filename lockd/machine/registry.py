"""Maintains the registry, which gives each registered client or resource name an ID that is never reused."""

from lockd.machine.commands import ListRegistered, Register, RegistryKind, Unregister
from lockd.machine.outcomes import Outcome, Registered, Unregistered
from lockd.machine.state import State
from lockd.machine.tables import RegistryEntry
from lockd.machine.transaction import Transaction


def register(txn: Transaction, command: Register) -> Outcome:
    state = txn.state
    id = state.registered(command.kind, command.name)
    if not id:
        id = state.scalars.last_entry_id + 1
        state.set_scalars(last_entry_id=id)
        state.put_entry(RegistryEntry(id, command.kind, command.name))
    return Registered(command.kind, ((id, command.name),))


def unregister(txn: Transaction, command: Unregister) -> Outcome:
    state = txn.state
    entry = state.registry.get(command.id)
    if entry is None or entry.kind is not command.kind:
        return Unregistered(found=False)
    in_use = _is_in_use(state, entry)
    if not in_use:
        state.drop_entry(entry)
    return Unregistered(found=True, in_use=in_use)


def _is_in_use(state: State, entry: RegistryEntry) -> bool:
    """Returns whether a client entry owns a hold or waiter, or whether the lock of a resource entry is in use."""
    if entry.kind is RegistryKind.CLIENT:
        return state.owns_anything(entry.name)
    return not state.lock(entry.name).is_idle or entry.name in state.trees


def list_registered(state: State, command: ListRegistered) -> Registered:
    if command.name or command.id:
        entry = state.registry.get(command.id or state.registered(command.kind, command.name))
        is_there = entry is not None and entry.kind is command.kind
        return Registered(command.kind, ((entry.id, entry.name),) if entry and is_there else ())
    ids, more = state.registered_after(command.kind, command.after, command.limit)
    page = tuple([(id, state.registry[id].name) for id in ids])
    return Registered(command.kind, page, ids[-1] if ids and more else 0)
