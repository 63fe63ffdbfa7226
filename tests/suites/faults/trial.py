"""Runs workloads on a cluster, injects one fault at a time, and checks what the clients observed after each."""

import enum
import itertools
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import click

from tests.integration.checks import held_through, milliseconds
from tests.suites.faults.cluster import FullCluster
from tests.suites.faults.workloads.catalog import WORKLOADS, open_workload
from tests.suites.faults.workloads.holders import HELD
from tests.suites.faults.workloads.host import UNLUCKY
from tests.suites.faults.workloads.redis_port import REDIS
from tests.suites.faults.workloads.watches import WATCHERS
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.load import LoadProcesses
from tests.support.tally import Tally

RELEASED_WITHIN_S = 20.0
"""How long the final check waits for releases in the background. A leaked lock has a longer TTL, and stays."""
QUEUE_WORKLOADS = ("watches", "waiters")


class Promise(enum.Flag):
    """A promise is something that lockd does during some faults, in addition to its usual guarantees."""

    NONE = 0
    PLACES_KEPT = enum.auto()
    """Every waiter keeps its place in the queue, until the fault is undone.

    After that, a restarted node may be too far behind to answer a new request in time, and then withdraws it.

    A waiter has only two seconds to send its request again, which it can miss if other workloads use up the CPU time.
    So this is checked only in trials with no other workloads than those in QUEUE_WORKLOADS.
    """
    NO_RETRIES = enum.auto()
    """No call ends as unavailable or with an unknown outcome."""
    EARLY_NOTICE = enum.auto()
    """A holder is notified that it has lost its lock before anyone else is granted it."""


class Trial:
    """Checks a cluster and its clients through a series of faults, and prints a line about each.

    `check_health` is called after each fault, and has to wait until the cluster has recovered.
    """

    def __init__(self, cluster: FullCluster, load: LoadProcesses, check_health: Callable[[], object]) -> None:
        self.cluster, self.load, self._check_health = cluster, load, check_health
        self.done: Counter[str] = Counter()
        """How often each fault has been injected."""
        self.remarks: list[str] = []
        """Further lines for the report."""
        self._earlier_loads: list[LoadProcesses] = []
        self._longest_gap_s, self._longest_gap_at = 0.0, ""
        self._checks_places = False
        self._watchers: Collection[str] = ()
        self._began = time.monotonic()
        self._paused_at = self._began
        self._measured_until = self._began

    @property
    def took_s(self) -> float:
        return time.monotonic() - self._began

    def change_load(self, load: LoadProcesses) -> None:
        """Goes on with new clients, after `end()` has checked those so far."""
        self._earlier_loads.append(self.load)
        self.load = load

    def start_workloads(
        self, names: Collection[str], hosts: dict[int, str], *, seed: int, rate: float, pace: float, ttl: float
    ) -> None:
        """Starts workloads, and waits until they are all at work. `hosts` has the address of each node by its ID."""
        count = len(self.load.processes)
        self._checks_places = set(names) <= set(QUEUE_WORKLOADS)
        settings = {"count": count, "seed": seed, "rate": rate, "pace": pace, "ttl": ttl}
        for name in [name for name in WORKLOADS if name in names]:
            for index in [index for index in WORKLOADS[name].hosts if index < count]:
                ids = [*hosts][index:] + [*hosts][:index]
                http = [f"{hosts[id]}:{self.cluster.http_ports[id]}" for id in ids]
                redis = [f"{hosts[id]}:{self.cluster.redis_ports[id]}" for id in ids]
                self.load.start(open_workload, index, name=name, http_endpoints=http, redis_endpoints=redis, **settings)
        if "watches" in names:
            self._watchers = [watcher for index in WATCHERS if index < count for watcher in WATCHERS[index]]
        self._settle(Promise.NONE)
        self.load.take_slowest()
        self._measured_until = time.monotonic()

    def do(self, name: str, inject: Callable[[], str | None], promises: Promise = Promise.NONE) -> None:
        """Injects a fault, waits until the cluster and every caller have recovered, and checks their records.

        `inject` has to undo the fault before it returns. It may return a description of what it affected.
        """
        began = self.took_s
        click.echo(f"{began // 60:3.0f}:{began % 60:04.1f}  {name}: ", nl=False)
        reloads, compactions = self._count_reloads(), self.load.checker.compactions
        what = inject()
        undone_at = self._revision()
        self._check_health()
        tally = self._settle(promises, undone_at)
        if self.load.checker.compactions > compactions:
            has_reloaded = self._count_reloads() != reloads
            assert has_reloaded, "a watch was compacted, although no node had restarted or installed a snapshot"
        self.done[name] += 1
        gap_s = self._measure_gap(hold.start for hold in tally.holds if not hold.continues)
        if gap_s > self._longest_gap_s:
            self._longest_gap_s, self._longest_gap_at = gap_s, name
        figures = [f"{self.took_s - began:.1f} s, {tally.calls} calls, {tally.retries} retries"]
        if gap_s:
            figures.append(f"no lock for {milliseconds(gap_s)}")
        wait_s, caller = self.load.take_slowest()
        click.echo("; ".join([*([what] if what else []), *figures, f"waited {wait_s:.1f} s for {caller}"]))

    def _settle(self, promises: Promise, undone_at: int = 0) -> Tally:
        """Waits until every caller has finished a new round, and checks all that was recorded until then."""
        self.load.wait_for_every_caller()
        tally = self._collect(with_notices=Promise.EARLY_NOTICE in promises)
        self.load.checker.queues.has_unknown_waiters = False  # Every request from before the fault has ended.
        if Promise.NO_RETRIES in promises:
            assert tally.unknown + tally.unavailable == 0, f"{tally.retries} calls had to be retried"
        if Promise.PLACES_KEPT in promises and self._checks_places and len(self.load.processes) <= UNLUCKY:
            self.load.checker.check_places_kept(until=undone_at)
        else:
            self.load.checker.excuse_lost_places()
        return tally

    def _collect(self, *, with_notices: bool = False) -> Tally:
        """Checks the clients' records until every watcher has reached the current revision, and returns them.

        The callers pause meanwhile. They share their processes with the watchers, which on a slow machine would
        otherwise fall further behind with every fault.
        """
        tally = Tally()
        goal, revisions = self._revision(), self.load.checker.revisions
        before = dict(revisions)

        def watchers_have_caught_up() -> bool:
            tally.add(self.load.check(with_notices=with_notices))
            return all(revisions.get(watcher, 0) >= goal for watcher in self._watchers)

        self._paused_at = time.monotonic()
        try:
            with self.load.paused():
                eventually(watchers_have_caught_up, 2 * TIMEOUT_S, every_s=0.1)
        except AssertionError as error:
            error.add_note(f"while waiting for revision {goal}, the watchers went from {before} to {revisions}")
            raise
        return tally

    def _count_reloads(self) -> dict[int, int]:
        """Returns how often each node has exited or installed a snapshot. Either makes it forget its events."""
        nodes = self.cluster.nodes.items()
        return {id: len(node.codes) + node.log.read_text().count("snapshot installed") for id, node in nodes}

    def _revision(self) -> int:
        return max((status.revision for status in self.cluster.statuses().values()), default=0)

    def _measure_gap(self, grants: Iterable[float]) -> float:
        """Returns the longest wait for a grant since the last call, until the callers were paused."""
        since = self._measured_until
        moments = [since, *sorted(moment for moment in grants if since < moment <= self._paused_at)]
        self._measured_until = time.monotonic()
        return max((after - before for before, after in itertools.pairwise(moments)), default=0.0)

    def end(self) -> None:
        """Stops the workloads, makes the final checks, and compares the cluster's locks with those of the clients."""
        self.load.stop()
        self._collect()
        if len(self.load.processes) > UNLUCKY:
            self.load.checker.excuse_lost_places()
        with self.cluster.client(timeout=TIMEOUT_S) as client:
            records = client.runs() if self.load.checker.attempts else ()
            self.load.checker.finish({(each.name, each.key): each.token for each in records if each.succeeded})
            eventually(lambda: all(waiter.name.startswith(HELD) for waiter in client.waiters()))
        for id, node in self.cluster.nodes.items():
            self._check_locks(id)
            assert "Traceback" not in node.log.read_text(), f"node {id} logged a traceback"

    def _check_locks(self, id: int) -> None:
        """Asserts that a node lists exactly the locks that the clients have kept, once their releases have arrived."""
        kept = self.load.held

        def unexpected() -> set[tuple[str, int]]:
            held = held_through(self.cluster, id)
            assert not (lost := kept.items() - held.items()), f"through node {id}, these locks are lost: {lost}"
            # The holders never stop, and a Redis client's lock stays until its TTL if a reply was lost.
            return {(name, token) for name, token in held.items() - kept.items() if not name.startswith((HELD, REDIS))}

        with suppress(AssertionError):  # The assertion below names the locks.
            eventually(lambda: not unexpected(), RELEASED_WITHIN_S, every_s=0.2)
        assert not (extra := unexpected()), f"through node {id}, these locks are held, but by no client: {extra}"

    def report(self) -> str:
        loads, total = [*self._earlier_loads, self.load], Tally()
        for load in loads:
            total.add_counts(load.total)
        checkers = [load.checker for load in loads]
        successes = sum(attempt.outcome == "succeeded" for checker in checkers for attempt in checker.attempts)
        faults = ", ".join(f"{count} {name}" for name, count in sorted(self.done.items()))
        grants, waits = sum(each.grants for each in checkers), sum(each.queues.contested for each in checkers)
        revision = min(self.load.checker.revisions.values(), default=0)
        lines = [
            f"{self.done.total()} faults in {self.took_s:.0f} s: {faults}",
            f"{grants} grants, {waits} waits, {successes} successful runs, watched up to revision {revision}",
            f"{total.calls} calls with {total.retries} retries",
            *self.remarks,
        ]
        if len(self.load.processes) > UNLUCKY:
            lines.append(f"{total.tolerated} lost locks and other errors on the host that was paused or cut off")
        if compactions := sum(checker.compactions for checker in checkers):
            lines.append(f"{compactions} watches were told that a restarted node no longer had their events")
        if self._longest_gap_s:
            lines.append(f"the longest time without a new lock: {self._longest_gap_s:.1f} s ({self._longest_gap_at})")
        lines.append("no overlap, no lost success, no gap in a watch, and no lock lost within reach of a majority")
        return "\n".join(lines)
