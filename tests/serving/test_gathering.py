"""Tests how unary calls are gathered into groups, in simulated time. test_budget.py counts the resulting entries."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from lockd.serving.grpc.gathering import GROUP_MAX, IDLE_POLLS_MIN, OVERLAPS_PER_PLACE, POLL_S, POLLS_MAX, Gathering
from lockd_client.proto import lockd_pb2 as pb
from tests.suites.simulation.world import Process, World
from tests.support.node import running


class Calls:
    """Makes calls that only end when the test says so, and records the order in which they go on."""

    def __init__(self, world: World) -> None:
        self._world, self._process, self._gathering = world, Process(world, "node"), Gathering()
        self._on_end: list[Callable[..., None]] = []
        self.tasks: list[asyncio.Task[None]] = []
        self.released: list[int] = []

    def arrive(self, count: int = 1) -> None:
        for _ in range(count):
            self.tasks.append(self._process.start(self._call(len(self.tasks))))
        self.run(0)

    async def _call(self, number: int) -> None:
        self._gathering.note_arrival()
        if released := self._gathering.join(self._on_end.append):
            await released
        self.released.append(number)

    def end_all(self) -> None:
        while self._on_end:
            self._on_end.pop()()

    def run(self, seconds: float) -> None:
        self._world.run(self._world.now + seconds + POLL_S / 100)

    @property
    def held(self) -> int:
        return len(self.tasks) - len(self.released)


@pytest.fixture
def calls() -> Iterator[Calls]:
    world = World(1)
    yield Calls(world)
    for process in world.processes:
        process.bury()


@pytest.fixture
def crowd(calls: Calls) -> Calls:
    """Returns calls whose groups have grown to their full size, and of which none is held."""
    calls.arrive(GROUP_MAX * OVERLAPS_PER_PLACE + 1)
    while calls.held:
        calls.arrive()
    return calls


def test_lone_caller_is_never_held_back_even_just_after_a_crowd(crowd):
    for _ in range(100):
        crowd.end_all()
        crowd.arrive()
        assert crowd.held == 0


def test_lone_caller_is_not_held_back_by_a_call_that_waits_for_a_lock(calls):
    calls.arrive()
    calls._on_end.clear()
    for _ in range(100):
        calls.arrive()
        assert calls.held == 0
        calls.end_all()


def test_full_group_goes_on_at_once_and_in_order(crowd):
    crowd.arrive(GROUP_MAX - 1)
    assert crowd.held == GROUP_MAX - 1
    crowd.arrive()
    assert crowd.released == list(range(len(crowd.tasks)))


def test_small_group_goes_on_soon_if_no_further_call_comes(calls):
    calls.arrive(2 * OVERLAPS_PER_PLACE + 1)
    assert calls.held == 1
    calls.run(IDLE_POLLS_MIN * POLL_S)
    assert calls.held == 0


def test_trickle_of_calls_holds_a_group_only_for_a_limited_time(crowd):
    first = len(crowd.tasks)
    for _ in range(POLLS_MAX // 2):
        crowd.arrive()
        crowd.run(2 * POLL_S)
    assert first in crowd.released


def test_cancelled_call_does_not_keep_its_group_from_going_on(crowd):
    crowd.arrive()
    crowd._process.call(crowd.tasks[-1].cancel)
    crowd.arrive(GROUP_MAX - 1)
    assert crowd.held == 1


@pytest.mark.slow
async def test_node_answers_concurrent_grpc_calls_of_which_some_are_gathered():
    async with running() as node:
        responses = await asyncio.gather(*(node.lock(f"name/{number}") for number in range(200)))
    assert {response.outcome for response in responses} == {pb.GRANTED}
    assert len({response.token for response in responses}) == 200
