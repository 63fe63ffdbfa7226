"""Tests that ten times the waiters cost at most twice as much for each request that a command changes.

Cost is counted in executed lines of Python. Decision record 0044 lists the shapes for which this does not hold, and
test_backlog.py shows that an entry's work is limited for those too.
"""

from random import Random

import pytest
from hypothesis import settings

from lockd.machine import commands as c
from tests.machine import driver as d
from tests.machine.driver import shared, shared_tree, slots, tree
from tests.machine.farm import Farm

GPU, LICENCE = slots("db/gpu", of=4), slots("licence", of=12)
SHAPES = [
    ["db/a"],
    [shared("db/a")],
    [GPU],
    [slots("db/gpu", 2, of=6)],
    [shared("db/input"), GPU],
    [LICENCE, GPU],
    ["db/a", "b"],
    [shared("b"), LICENCE],
    [tree("db/")],
    [shared_tree("db/")],
    [shared_tree("db/"), LICENCE],
]
OWN_NAMES = [["db/out/{}"], ["db/out/{}", GPU]]
HELD = [None, "scratch/{}", shared("reference")]
"""Each job may already hold a lock of its own, or a shared one that a writer is waiting for."""


def filled(wanted, number):
    return wanted.format(number) if isinstance(wanted, str) else wanted


def costs(seed, jobs):
    """Queues a generated mix of jobs beneath a freeze, and returns the cost of each command per changed request."""
    chance, farm, found = Random(seed), Farm(), {}
    held = HELD[seed % len(HELD)]
    shapes = chance.sample(SHAPES + OWN_NAMES * 2 * (held != shared("reference")), chance.choice([1, 2, 3]))
    session = farm.session(10**9) if chance.random() < 0.5 else 0
    freeze = farm.hold(tree("db/"), "b", slots("licence", 12, of=12))
    for number in range(jobs + 6) if held else ():
        farm.hold(filled(held, number), agent=f"job {number}", session=session)
    farm.submit("reference", agent="writer")

    def job(number, wait_ms=10**6):
        wanted = [filled(each, number) for each in shapes[number % len(shapes)]]
        return d.lock(*wanted, agent=f"job {number}", session=session, wait_ms=wait_ms)

    def measure(name, *commands, at=None):
        flush(farm.state)
        before = len(farm.events)
        found[name] = sum(farm.lines(*commands, at=at)) / max(1, len(farm.events) - before)

    def running():
        return next((hold for hold in reversed(farm.state.holds.values()) if hold.token > last_token), None)

    requests = [job(number) for number in range(jobs)]
    farm.entry(*requests)
    farm.settle()
    measure("acquire", *[job(jobs + number, wait_ms=5) for number in range(3)])
    measure("try", *[job(jobs + 3 + number, wait_ms=0) for number in range(3)])
    measure("time out", at=10)
    measure("retry", d.again(requests[1]), d.again(requests[jobs // 2]))
    measure("cancel", d.cancel(requests[0]), d.cancel(requests[jobs // 2]), d.cancel(requests[-1]))
    measure("withdraw", d.withdraw(requests[2]))
    measure("freeze", second := d.lock(tree("db"), wait_ms=-1))
    measure("cancel a freeze", d.cancel(second))
    measure("set a size", d.set_size("db/gpu", 3))
    last_token = farm.state.scalars.last_token
    measure("thaw", d.unlock(freeze))
    measure("raise a size", d.set_size("db/gpu", 6))
    measure("check", c.CheckToken(call=d.call(), name=running().wants[0].name, token=running().token))
    measure("ask", c.Ask(call=d.call(), token=running().token, caller="ann", reason="deploy"))
    measure("take over", d.take_over(running().token, agent="heir"))
    measure("renew", d.renew(running().token, 2_000))
    measure("convert", d.convert(running().token, running().wants[0].name))
    measure("expire", at=5_000)
    for number in range(3):
        measure(f"release {number}", d.unlock(running().token))
    measure("lower a size", d.set_size("db/gpu", 1))
    measure("end all", d.close(session) if session else d.open_node(1, d.LIFE + 1))
    if held and any(shape in OWN_NAMES for shape in shapes):
        del found["set a size"], found["lower a size"]  # these search for deadlocks among requests that all differ
    assert not list(farm.state.invariants())
    return found


def flush(state):
    """Applies the buffered changes of the indexes, so that a command is not charged for those of earlier ones."""
    next(state.names_after("", ""), None)
    state.locks.first_conflict(tree("db/"))
    state.next_deadline_ms()


@pytest.mark.parametrize("seed", range(settings().max_examples // 8))
@pytest.mark.slow
def test_state_machine_work_per_request_at_most_doubles_with_ten_times_as_many_waiters(seed):
    small, large = costs(seed, 48), costs(seed, 480)
    assert {name: (small[name], cost) for name, cost in large.items() if cost > 2 * small[name]} == {}
