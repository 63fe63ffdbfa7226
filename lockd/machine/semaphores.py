"""Sets and lists the sizes of semaphores, and refuses requests for more slots than a semaphore has."""

from contextlib import suppress
from functools import singledispatch
from heapq import merge
from itertools import islice

from lockd.machine.commands import Key, ListSizes, Mode, Request, SetSize, Slots, Want
from lockd.machine.constants import SLOTS_MAX
from lockd.machine.deadlock import Budget, SearchTooLong
from lockd.machine.dedup import look_up, record_outcome, replay_final
from lockd.machine.excerpt import Excerpt
from lockd.machine.outcomes import Deadlock, Outcome, SizeInfo, SizePage, SizeSet, TooFewSlots
from lockd.machine.queries import slots_held
from lockd.machine.state import State
from lockd.machine.tables import Size, Waiter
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
    return record_outcome(txn, request, refusal, names=(refusal.name,))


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
    begin_resizing(txn, name, is_lower=command.size > 0 and (before is None or command.size < before.size))
    txn.dirty[Want(name, Mode.SLOTS)] = None
    return record_outcome(txn, command.request, SizeSet(before.size if before else 0))


@singledispatch
def begin_resizing(txn: Transaction, name: str, *, is_lower: bool) -> None:
    """Applies a new size to the waiters, over several entries if needed. before_v7.py registers the old rule."""
    resizing = txn.state.scalars.resizing
    if name not in resizing and not _resize(txn, name, is_lower=is_lower):
        txn.state.set_scalars(resizing=(*resizing, name))


def continue_resizing(txn: Transaction) -> None:
    """Continues with the oldest change of size that earlier entries could not finish."""
    names = txn.state.scalars.resizing
    if names and _resize(txn, names[0], is_lower=names[0] in txn.state.sizes):
        txn.state.set_scalars(resizing=names[1:])


def _resize(txn: Transaction, name: str, *, is_lower: bool) -> bool:
    """Refuses the waiters that a new size cannot serve, within this entry's limits. Returns whether it finished."""
    state, budget = txn.state, txn.search_budget
    waiters = too_large(state, name, txn.waiters_left + 1)
    refused = waiters[: txn.waiters_left]
    txn.waiters_left -= len(refused)
    refuse(txn, name, refused)
    if len(refused) < len(waiters):
        return False
    if not is_lower or not state.index.waiting_holders:
        return True
    if budget.is_low or not txn.may_search_all():
        return False
    excerpt = Excerpt(state, budget)
    with suppress(SearchTooLong):
        excerpt.follow_semaphore(name)
        if excerpt.holds and end_deadlocks(txn, rows := excerpt.as_state(), name, budget):
            has_all = len(rows.lock(name).semaphore.requests) == len(state.lock(name).semaphore.requests)
            return has_all and budget.steps_left >= 0 and not excerpt.is_partial
    # Waiters that another size is about to refuse would look stuck in the whole state.
    if (excerpt.is_partial or budget.steps_left < 0) and state.scalars.resizing in ((), (name,)):
        with txn.searching_all() as full_budget:
            return not end_deadlocks(txn, state, name, full_budget)
    return True


def too_large(state: State, name: str, most: int) -> list[Waiter]:
    """Returns the first `most` waiters that want more slots of a semaphore than they may use."""
    semaphore = state.lock(name).semaphore
    if size := state.sizes.get(name):
        queues = [queue for take, queue in semaphore.by_take.items() if take > size.size]
    else:
        queues = [semaphore.queues[0]] if 0 in semaphore.queues else []
    return [state.index.by_arrival[arrival] for arrival in islice(merge(*[each.values() for each in queues]), most)]


def refuse(txn: Transaction, name: str, waiters: list[Waiter]) -> None:
    for waiter in waiters:
        slots = txn.state.lock(name).semaphore.requests[waiter.key]
        refusal = TooFewSlots(name, slots.take, txn.state.locks.bound(slots))
        txn.end_wait(waiter, refusal, "too few slots", names=(name,))


def end_deadlocks(txn: Transaction, rows: State, name: str, budget: Budget) -> bool:
    """Resolves the deadlocks that a lower size causes, by reordering waiters or else refusing them, newest first.

    It searches `rows`, which is the state or an excerpt of it, and returns whether it changed anything.
    """
    state, has_changed = txn.state, False
    keys = list(rows.lock(name).semaphore.requests)
    with suppress(SearchTooLong):  # as with a new request, the remaining waiters may wait unchecked
        everyone = WaitGraph(rows, [rows.waiters[key] for key in keys], budget)
        for key in filter(everyone.is_stuck, reversed(keys)):
            graph, passes = WaitGraph(rows, [rows.waiters[key]], budget), dict[Key, int]()
            graph.let_pass(key, passes, others=True)
            txn.let_pass(passes)
            for passer in passes:
                has_changed = True
                rows.put_waiter(state.waiters[passer])
            if cycle := graph.cycle(key, through_queues=True):
                has_changed = True
                txn.end_wait(state.waiters[key], Deadlock(cycle), "deadlock", cycle=cycle)
                if rows is not state:
                    rows.drop_waiter(rows.waiters[key])
    return has_changed


def list_sizes(state: State, command: ListSizes) -> SizePage:
    """Returns one page of sizes in order of name, each with the semaphore's current usage."""
    names = list(islice(state.sized_names.starting_with(command.prefix, command.after), command.limit + 1))
    page = []
    for name in names[: command.limit]:
        semaphore = state.lock(name).semaphore
        page.append(SizeInfo(name, state.sizes[name].size, slots_held(state, name), len(semaphore.requests)))
    return SizePage(tuple(page), page[-1].name if page and len(names) > len(page) else "")
