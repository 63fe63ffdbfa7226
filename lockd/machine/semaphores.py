"""Sets and lists the sizes of semaphores, and refuses requests for more slots than a semaphore has."""

from itertools import islice

from lockd.machine.commands import Key, ListSizes, Mode, Request, SetSize, Slots, Want
from lockd.machine.constants import SLOTS_MAX
from lockd.machine.deadlock import Budget, SearchTooLong
from lockd.machine.dedup import look_up, record_outcome, replay_final
from lockd.machine.outcomes import Deadlock, Outcome, SizeInfo, SizePage, SizeSet, TooFewSlots
from lockd.machine.state import State
from lockd.machine.tables import Size
from lockd.machine.transaction import Transaction
from lockd.machine.wait_graph import WaitGraph
from lockd.machine.wants import slots_of


def check_bounds(state: State, slots: tuple[Slots, ...], held: tuple[Slots, ...] = ()) -> TooFewSlots | None:
    """Returns TooFewSlots if a request could not get its slots even if no other caller had any.

    For a Convert, `held` lists the slots that the hold already has. It may keep them even if they are above its bound.
    """
    for entry in slots:
        bound, kept = state.locks.bound(entry), slots_of(held, entry.name)
        if entry.take > bound + sum(number >= bound for number in (kept.held if kept else ())):
            return TooFewSlots(entry.name, entry.take, bound)
    return None


def record_too_few(txn: Transaction, request: Request, refusal: TooFewSlots) -> Outcome:
    return record_outcome(txn, request, refusal, token=refusal.bound, count=refusal.take, names=(refusal.name,))


def validate_set_size(command: SetSize) -> str:
    """Returns the reason why a SetSize must not enter the log, or an empty string if it is valid."""
    if not command.name:
        return "name: must not be empty"
    return "" if 0 <= command.size <= SLOTS_MAX else f"size: must be 0 to {SLOTS_MAX}"


def set_size(txn: Transaction, command: SetSize) -> Outcome:
    """Sets or removes a size. Holders keep their slots, and waiters that can no longer be served are refused."""
    previous = look_up(txn, command.request)
    if previous is not None:
        return replay_final(txn, previous)
    state, name = txn.state, command.name
    before = state.sizes.get(name)
    if command.size:
        state.put_size(Size(name, command.size))
    elif before:
        state.drop_size(before)
    for key, slots in list(state.lock(name).semaphore.requests.items()):
        if refusal := check_bounds(state, (slots,)):
            waiter = state.waiters[key]
            txn.end_wait(waiter, refusal, "too few slots", token=refusal.bound, count=refusal.take, names=(name,))
    if command.size and (before is None or command.size < before.size):
        _end_deadlocks(txn, name)
    txn.dirty[Want(name, Mode.SLOTS)] = None
    done = SizeSet(before.size if before else 0)
    return record_outcome(txn, command.request, done, count=done.previous)


def _end_deadlocks(txn: Transaction, name: str) -> None:
    """Resolves the deadlocks that a lower size causes, by reordering waiters or else refusing them, newest first."""
    state, budget = txn.state, Budget()
    keys = list(state.lock(name).semaphore.requests)
    try:
        everyone = WaitGraph(state, [state.waiters[key] for key in keys], budget)
        for key in filter(everyone.is_stuck, reversed(keys)):
            graph, passes = WaitGraph(state, [state.waiters[key]], budget), dict[Key, int]()
            graph.let_pass(key, passes, others=True)
            txn.let_pass(passes)
            if cycle := graph.cycle(key, through_queues=True):
                txn.end_wait(state.waiters[key], Deadlock(cycle), "deadlock", cycle=cycle)
    except SearchTooLong:
        return  # as with a new request, the remaining waiters may wait unchecked


def list_sizes(state: State, command: ListSizes) -> SizePage:
    """Returns one page of sizes in order of name, each with the semaphore's current usage."""
    names = list(islice(state.sized_names.starting_with(command.prefix, command.after), command.limit + 1))
    page = []
    for name in names[: command.limit]:
        semaphore = state.lock(name).semaphore
        page.append(SizeInfo(name, state.sizes[name].size, semaphore.held, len(semaphore.requests)))
    return SizePage(tuple(page), page[-1].name if page and len(names) > len(page) else "")
