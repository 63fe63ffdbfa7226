"""Plays random requests on a real state machine, and computes from the answers what a report should say.

The expected figures apply the definitions in docs/reference/reports.md one millisecond at a time. They use only what
the story asked and was told, and share no code with the reports.
"""

import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

from lockd.config.values import HistoryLimits
from lockd.history.recorder import History
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.constants import VERSION
from lockd.persistence.memory import MemoryStore
from tests.machine.driver import Machine, break_lock, cancel, lock, unlock

EPOCH_UNIX_MS = 1_700_000_000_000
"""The Unix time at which the cluster's clock of a story is 0."""

NAMES = ("db/a", "db/b", "db/c", "ex/1", "ex/2", "solo")
TREES = ("d", "db/", "db/a", "ex/")
SLOTS = 2
"""The size of every semaphore."""


@dataclass(eq=False)
class Request:
    """One request of a story, and the times at which its answers came."""

    command: c.Acquire
    asked: int
    token: int = 0
    granted: int | None = None
    ended: int | None = None
    end: str = ""

    @property
    def owner(self) -> str:
        return self.command.owner


@dataclass(frozen=True)
class Stretch:
    """One hold or wait, as the locks under some prefix see it. It lasts from `start` until just before `stop`."""

    request: Request
    wants: tuple[c.Want, ...]
    start: int
    stop: int
    end: str

    @property
    def locks(self) -> list[tuple[str, bool]]:
        """The name of each lock, and whether it is the prefix of a tree lock."""
        return [(want.name, _is_tree(want)) for want in self.wants]


class Story(Machine):
    """A state machine that records its history, and the requests that were made of it."""

    def __init__(self) -> None:
        self.history: History | None = None
        self.requests: dict[c.CallId, Request] = {}
        super().__init__()
        self.begin(2, version=VERSION)
        self.history = History(MemoryStore(), self.state, _no_offload, HistoryLimits())

    def apply(self, entry: c.Entry, append_term: int) -> o.Applied:
        applied = super().apply(entry, append_term)
        if self.history:
            self.history.record(applied, self.state, EPOCH_UNIX_MS + self.clock_ms)
        for answer in applied.answers:
            request = self.requests.get(answer.call)
            if request and isinstance(answer.outcome, o.Granted):
                request.token, request.granted = answer.outcome.token, self.clock_ms
            elif request and not isinstance(answer.outcome, o.Queued):
                request.ended = self.clock_ms
                request.end = "timeout" if isinstance(answer.outcome, o.TimedOut) else "left"
        for request in self.holding():
            if request.token not in self.state.holds:
                request.ended, request.end = self.clock_ms, request.end or "expiry"
        return applied

    def ask(self, at: int, owner: str, *wants: str | c.Want, **how: Any) -> Request:
        """Requests locks at this time. The request waits forever unless `wait_ms` is given."""
        slots = tuple(c.Slots(want.name, 1, SLOTS) for want in wants if isinstance(want, c.Want) and _is_slots(want))
        command = lock(*wants, owner=owner, slots=slots, **{"wait_ms": -1, **how})
        request = self.requests[command.call] = Request(command, at)
        self.entry(command, at=at)
        return request

    def finish(self, at: int, request: Request, *, by_force: bool = False) -> None:
        """Releases or breaks a request's hold, or cancels its wait, unless it has ended by this time."""
        self.entry(at=at)
        if request.ended is None and request.token:
            request.end = "break" if by_force else "release"
            self.entry(break_lock(request.token, by="ops") if by_force else unlock(request.token))
        elif request.ended is None:
            self.entry(cancel(request.command))

    def holding(self) -> list[Request]:
        return [request for request in self.requests.values() if request.token and request.ended is None]


def _no_offload(_work: object) -> Any:
    raise AssertionError("a story's history runs no background jobs")


def random_story(seed: int, steps: int = 70) -> Story:
    """Returns a story with timeouts, expiries and breaks, which stops while holds and waits are in progress.

    Depending on the seed, it also has sets, shared holds, tree locks and semaphores.
    """
    rng, story, now = random.Random(seed), Story(), 0
    modes = [c.Mode.EXCLUSIVE] * 2 + [c.Mode.SHARED] * (seed % 3)
    for _ in range(steps):
        now += rng.randint(1, 4)
        active = [request for request in story.requests.values() if request.ended is None]
        if rng.random() < len(active) / 14:
            chosen = rng.choice((story.holding() or active) if rng.random() < 0.85 else active)
            story.finish(now, chosen, by_force=rng.random() < 0.15)
            continue
        names = rng.sample(NAMES[:-1], rng.choice((1, 1, 2, 3)) if seed % 4 else 1)
        wants = [_random_want(rng, name, modes, is_mixed=seed % 2 == 1) for name in names]
        story.ask(
            now,
            f"job{rng.randrange(5)}",
            *(["solo"] if rng.random() < 0.2 else {want.name: want for want in wants}.values()),
            wait_ms=rng.choice((-1, -1, 8, 25)),
            ttl_ms=rng.choice((0, 0, 20)),
            lock_delay_ms=rng.choice((0, 0, 0, 6)),
        )
    return story


def _random_want(rng: random.Random, name: str, modes: list[c.Mode], *, is_mixed: bool) -> c.Want:
    if is_mixed and rng.random() < 0.2:
        return c.Want(rng.choice(TREES), rng.choice((c.Mode.EXCLUSIVE_TREE, c.Mode.SHARED_TREE)))
    if is_mixed and name.startswith("ex/") and rng.random() < 0.8:
        return c.Want(name, c.Mode.SLOTS)
    return c.Want(name, rng.choice(modes))


# -- the expected figures


def _is_tree(want: c.Want) -> bool:
    return want.mode in (c.Mode.EXCLUSIVE_TREE, c.Mode.SHARED_TREE)


def _is_slots(want: c.Want) -> bool:
    return want.mode is c.Mode.SLOTS


def _contend(one: c.Want, other: c.Want) -> bool:
    if {one.mode, other.mode} <= {c.Mode.SHARED, c.Mode.SHARED_TREE}:
        return False
    covers = _is_tree(one) and other.name.startswith(one.name)
    is_covered = _is_tree(other) and one.name.startswith(other.name)
    return one.name == other.name or covers or is_covered


class Expected:
    """Computes the figures of the locks with a prefix, for the period from `start` until just before `stop`."""

    def __init__(self, story: Story, prefix: str, start: int, stop: int) -> None:
        self.start, self.stop = start, stop
        self.holds: list[Stretch] = []
        self.waits: list[Stretch] = []
        now = story.clock_ms + 1
        for request in story.requests.values():
            wants = tuple(
                want
                for want in request.command.wants
                if want.name.startswith(prefix) or (_is_tree(want) and prefix.startswith(want.name))
            )
            ended = now if request.ended is None else request.ended
            if request.granted is None:
                self._add(self.waits, Stretch(request, wants, request.asked, ended, request.end))
                continue
            self._add(self.holds, Stretch(request, wants, request.granted, ended, request.end))
            if request.granted > request.asked:
                self._add(self.waits, Stretch(request, wants, request.asked, request.granted, "grant"))
        self.caused: dict[Stretch, Counter[Stretch]] = {wait: Counter() for wait in self.waits}
        """For each wait, the time that is attributed to each hold."""
        self._held_up: defaultdict[tuple[c.Want, ...], Counter[tuple[str, bool]]] = defaultdict(Counter)
        for moment in range(start, stop):
            self._attribute(moment)
        self.waited: Counter[tuple[str, bool]] = Counter()
        for wait in self.waits:
            shares = self.held_up_by(wait)
            for each, share in shares.items():
                self.waited[each] += Fraction(self.time_of(wait) * share, shares.total())  # type: ignore[assignment]  # exact shares

    def _add(self, stretches: list[Stretch], stretch: Stretch) -> None:
        if stretch.wants and stretch.start < self.stop and stretch.stop >= self.start:
            stretches.append(stretch)

    def time_of(self, stretch: Stretch) -> int:
        return min(stretch.stop, self.stop) - max(stretch.start, self.start)

    def held_up_by(self, wait: Stretch) -> Counter[tuple[str, bool]]:
        """Returns for how long each lock held up the requests for a wait's set, or equal shares if none did."""
        return self._held_up[wait.wants] or Counter(wait.locks)

    def ended(self, end: str) -> list[Stretch]:
        return [each for each in self.holds + self.waits if each.end == end and each.stop < self.stop]

    def _attribute(self, moment: int) -> None:
        holds = [hold for hold in self.holds if hold.start <= moment < hold.stop]
        waits = [wait for wait in self.waits if wait.start <= moment < wait.stop]
        for wait in waits:
            chain = list(_chain(wait, holds, waits))
            blockers = _in_the_way(chain[-1], holds)
            for _, hold in blockers:
                self.caused[wait][hold] += Fraction(1, len(blockers))  # type: ignore[assignment]  # exact shares
            if len(chain) > 1:
                wants = [want for want in wait.wants if any(_contend(want, other) for other in chain[1].wants)]
            else:
                wants = list({want for want, _ in blockers})
            for want in wants:
                self._held_up[wait.wants][want.name, _is_tree(want)] += Fraction(1, len(wants))  # type: ignore[assignment]  # the same


def _in_the_way(wait: Stretch, holds: list[Stretch]) -> list[tuple[c.Want, Stretch]]:
    pairs = [(want, held, hold) for want in wait.wants for hold in holds for held in hold.wants if _contend(want, held)]
    certain = [(want, hold) for want, held, hold in pairs if not (_is_slots(want) and _is_slots(held))]
    return certain or [(want, hold) for want, _, hold in pairs]


def _chain(wait: Stretch, holds: list[Stretch], waits: list[Stretch]) -> Iterator[Stretch]:
    """Yields the wait, and then the oldest waiter ahead of each until one has a hold in its way."""
    while True:
        yield wait
        since = min(other.start for other in waits if other.wants == wait.wants)
        ahead = [
            other
            for other in waits
            if other.start < since and any(_contend(want, wanted) for want in wait.wants for wanted in other.wants)
        ]
        if _in_the_way(wait, holds) or not ahead:
            return
        wait = min(ahead, key=lambda other: other.start)
