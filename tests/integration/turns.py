"""Scenarios that check the fairness of lock queues and the detection of deadlocks."""

import asyncio
import statistics
from concurrent.futures import ThreadPoolExecutor
from itertools import islice, pairwise
from pathlib import Path

from lockd_client import AsyncLockdClient, Event, EventKind, LockdClient, Mode
from tests.integration.checks import milliseconds
from tests.integration.contender import Contender, Contenders
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually
from tests.support.tally import Tally, check_grants

PROCESSES = 8
ROUNDS = 25

READER_PROCESSES = 4
WRITER_PROCESSES = 2
WRITER_ROUNDS = 20
SINGLE_NAMES = ("set/a", "set/b", "set/c", "set/d")
SETS = (("set/a", "set/b"), ("set/b", "set/c"), ("set/c", "set/d", "set/a"), SINGLE_NAMES)
"""The sets of locks that are requested, by one process each. They overlap, so that a grantable set queues behind a
blocked one.
"""

SET_ROUNDS = 20
THREADS_EACH = 2  # Each process that reads, or takes single locks, has this many threads.

RING = 5
ONE_CLIENT = 16  # One client has this many threads, and the other as many tasks.
ONE_CLIENT_ROUNDS = 5


# ---- reading the events


def happened(cluster: Cluster, id: int) -> list[Event]:
    """Returns all events so far, as reported by a node that has run since the cluster started."""
    cluster.wait_until_caught_up()
    with cluster.client(id) as client:
        status = cluster.status(id)
        assert status is not None
        events = list(islice(client.watch(from_revision=1), status.revision))
    assert [event.revision for event in events] == list(range(1, status.revision + 1))
    return events


class Turn:
    """One lock request, identified by its owner, with the revisions at which it arrived and was granted."""

    def __init__(self, event: Event) -> None:
        self.owner = event.owner
        self.arrived = event.revision
        self.asked_ms = event.clock_ms
        self.names = dict(event.wants)
        self.granted = 0
        self.token = 0
        self.waited_s = 0.0

    def is_compatible_with(self, other: "Turn") -> bool:
        both = self.names.keys() & other.names.keys()
        return all(self.names[name] is Mode.SHARED and other.names[name] is Mode.SHARED for name in both)


def turns_of(events: list[Event]) -> list[Turn]:
    """Returns the requests in order of arrival. Asserts that each arrived once, stayed in the queue and was granted."""
    turns: dict[str, Turn] = {}
    for event in events:
        match event.kind:
            case EventKind.WAITING:
                assert event.owner not in turns, f"{event.owner} lost its place and queued again"
                turns[event.owner] = Turn(event)
            case EventKind.GRANTED:
                turn = turns.setdefault(event.owner, Turn(event))
                assert not turn.granted, f"{event.owner} was granted twice"
                turn.granted, turn.token = event.revision, event.token
                turn.waited_s = (event.clock_ms - turn.asked_ms) / 1000
            case EventKind.LEFT | EventKind.EXPIRED | EventKind.BROKEN:
                raise AssertionError(f"{event.owner}: {event.kind} {event.reason}")
            case _:
                pass
    left_behind = [turn.owner for turn in turns.values() if not turn.granted]
    assert left_behind == [], left_behind
    return list(turns.values())


def check_nobody_is_passed(turns: list[Turn]) -> int:
    """Asserts that no request was granted before an earlier one that conflicts with it.

    `turns` must be in order of arrival. Returns the number of conflicting pairs in which the later request arrived
    while the earlier one was waiting.
    """
    pairs = 0
    for index, turn in enumerate(turns):
        for later in islice(turns, index + 1, None):
            if later.arrived > turn.granted:
                break
            if not turn.is_compatible_with(later):
                pairs += 1
                assert turn.granted < later.granted, f"{later.owner} passed {turn.owner}"
    return pairs


def waits(turns: list[Turn], label: str) -> str:
    found = [turn.waited_s for turn in turns if turn.owner.startswith(label)]
    return (
        f"{len(found)} {label}: waited median {milliseconds(statistics.median(found))}, "
        f"at most {milliseconds(max(found))}"
    )


def tallies(processes: list[Contender]) -> list[Tally]:
    """Reads the processes' replies to "stop" or "finish", and asserts that no call failed."""
    found = [Tally.from_json(answer) for process in processes for answer in process.answer()]
    failed = [failure for tally in found for failure in tally.failed]
    assert failed == [], failed
    return found


def granted(contenders: Contenders) -> int:
    contenders.ask_all("done")
    return sum(contenders.answers())


# ---- the scenarios


def waiters_take_turns(folder: Path) -> str:
    """Processes that keep queueing for one lock are granted it in order of arrival, even if the leader is killed."""
    goal = PROCESSES * ROUNDS
    with running(folder) as cluster, Contenders(PROCESSES, cluster.endpoints()) as contenders:
        for index, process in enumerate(contenders.processes):
            process.call("take_turns", wants=[["one name", False]], label=f"process-{index}", rounds=ROUNDS)
        eventually(lambda: granted(contenders) >= goal // 2, every_s=0.002)
        leader = cluster.wait_for_leader()
        before = granted(contenders)
        cluster.kill(leader)
        survivors = cluster.others(leader)
        cluster.wait_for_leader(*survivors)
        cluster.start(leader)
        contenders.ask_all("finish")
        done = tallies(contenders.processes)
        cluster.wait_until_healthy()
        turns = turns_of(happened(cluster, survivors[0]))
        assert len(turns) == goal
        in_order = [turn.owner for turn in sorted(turns, key=lambda turn: turn.granted)]
        assert [turn.owner for turn in turns] == in_order, "not granted in the order of arrival"
        assert all(before.token < after.token for before, after in pairwise(turns))
        grants = [grant for tally in done for grant in tally.grants]
        assert sorted(grant.token for grant in grants) == [turn.token for turn in turns], "granted, and not answered"
        check_grants(grants)
        for status in cluster.statuses().values():
            assert (status.waiters, status.held_locks) == (0, 0)
        queued = sum(turn.granted > turn.arrived for turn in turns)
        longest = max(tally.longest_s for tally in done)
        return (
            f"{PROCESSES} processes x {ROUNDS} rounds: {len(turns)} grants in the order of arrival, {queued} after "
            f"waiting, tokens {turns[0].token} to {turns[-1].token} rising; kill -9 of the leader after {before} "
            f"grants; nobody left behind; the longest turn took {milliseconds(longest)}"
        )


def readers_let_writers_through(folder: Path) -> str:
    """A stream of readers does not starve writers: no request overtakes an earlier one that conflicts with it."""
    size = READER_PROCESSES + WRITER_PROCESSES
    with running(folder) as cluster, Contenders(size, cluster.endpoints()) as contenders:
        readers, writers = contenders.processes[:READER_PROCESSES], contenders.processes[READER_PROCESSES:]
        for index, process in enumerate(readers):
            for thread in range(THREADS_EACH):
                process.call("take_turns", wants=[["page", True]], label=f"readers/{index}-{thread}", rounds=0)
        for index, process in enumerate(writers):
            process.call("take_turns", wants=[["page", False]], label=f"writers/{index}", rounds=WRITER_ROUNDS)
        return waits_of(cluster, ("writers", writers), ("readers", readers))


def singles_let_sets_through(folder: Path) -> str:
    """Clients that keep taking single locks do not starve requests for overlapping sets of those locks."""
    size = len(SINGLE_NAMES) + len(SETS)
    with running(folder) as cluster, Contenders(size, cluster.endpoints()) as contenders:
        singles, sets = contenders.processes[: len(SINGLE_NAMES)], contenders.processes[len(SINGLE_NAMES) :]
        for name, process in zip(SINGLE_NAMES, singles, strict=True):
            for thread in range(THREADS_EACH):
                process.call("take_turns", wants=[[name, False]], label=f"singles/{name}-{thread}", rounds=0)
        for names, process in zip(SETS, sets, strict=True):
            wants = [[name, False] for name in names]
            process.call("take_turns", wants=wants, label=f"sets/{'+'.join(names)}", rounds=SET_ROUNDS)
        return waits_of(cluster, ("sets", sets), ("singles", singles))


def waits_of(cluster: Cluster, rare: tuple[str, list[Contender]], endless: tuple[str, list[Contender]]) -> str:
    """Lets the `rare` processes finish, stops the `endless` ones, checks that nobody was overtaken, and describes the
    waits.

    Each argument is the prefix of the requests' owners and the list of processes.
    """
    for do, (_, processes) in (("finish", rare), ("stop", endless)):
        for process in processes:
            process.ask(do)
        tallies(processes)
    turns = turns_of(happened(cluster, 1))
    pairs = check_nobody_is_passed(turns)
    return f"{waits(turns, rare[0])}; {waits(turns, endless[0])}; {pairs} incompatible pairs, none out of order"


def a_ring_is_refused(folder: Path) -> str:
    """When each agent wants the next one's lock, the wait that closes the cycle is refused and lists that cycle."""
    with running(folder) as cluster, Contenders(RING, cluster.endpoints()) as contenders, cluster.client() as client:
        names = [f"ring/{index}" for index in range(RING)]
        sessions = [process.call("hold", name=name) for process, name in zip(contenders.processes, names, strict=True)]
        *waiting, last = contenders.processes
        for index, process in enumerate(waiting):
            process.ask("want", name=names[index + 1])
            wait_for_a_waiter(client, names[index + 1])
        refused = last.call("want", name=names[0])
        assert refused["token"] == 0, refused
        cycle = refused["cycle"]
        assert [link["name"] for link in cycle] == [names[0], *names[1:]]
        assert [link["session_id"] for link in cycle] == [sessions[-1], *sessions[:-1]]
        assert len({link["agent"] for link in cycle}) == RING
        assert [client.get(name).waiters_count for name in names] == [0, *[1] * (RING - 1)], "the others wait on"
        assert last.call("let_go") == 1
        for process in reversed(waiting):
            assert process.answer()["token"] > 0
            assert process.call("let_go") == 2
        ring = " -> ".join(f"session {link['session_id']} waits for {link['name']}" for link in cycle)
        return f"{RING} processes, {len(cycle)} links in the answer: {ring}; then the others had turns"


def wait_for_a_waiter(client: LockdClient, name: str) -> None:
    eventually(lambda: client.get(name).waiters_count == 1)


def tasks_and_threads_of_one_client(folder: Path) -> str:
    """Threads in one session and tasks in another all get one lock in turn, without a false deadlock."""
    tokens: list[int] = []  # Only the holder of the lock appends to this list.
    with running(folder) as cluster:

        def in_threads() -> None:
            with cluster.client() as client, client.open_session() as session, ThreadPoolExecutor(ONE_CLIENT) as pool:

                def take_turns() -> None:
                    for _ in range(ONE_CLIENT_ROUNDS):
                        with client.lock("one", session=session) as lock:
                            tokens.append(lock.token)

                for each in [pool.submit(take_turns) for _ in range(ONE_CLIENT)]:
                    each.result()

        async def in_tasks() -> None:
            async with AsyncLockdClient(endpoints=cluster.endpoints()) as client:
                session = await client.open_session()

                async def take_turns() -> None:
                    for _ in range(ONE_CLIENT_ROUNDS):
                        async with client.lock("one", session=session) as lock:
                            tokens.append(lock.token)

                await asyncio.gather(*(take_turns() for _ in range(ONE_CLIENT)))
                await session.close()

        with ThreadPoolExecutor(1) as pool:
            blocking = pool.submit(in_threads)
            asyncio.run(in_tasks())
            blocking.result()
        assert len(tokens) == 2 * ONE_CLIENT * ONE_CLIENT_ROUNDS
        assert all(before < after for before, after in pairwise(tokens)), tokens
        return f"{ONE_CLIENT} threads and {ONE_CLIENT} tasks x {ONE_CLIENT_ROUNDS}: {len(tokens)} grants, no DEADLOCK"
