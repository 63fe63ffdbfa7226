"""Scenarios that crash, pause and restart a cluster of real processes. `scripts/integration` runs them.

A scenario is given an empty folder. It raises AssertionError if it fails, and otherwise describes what it measured.
"""

import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from lockd_client import CycleLink, DeadlockError, LockdClient
from tests.integration.checks import held_through, milliseconds, tokens_of
from tests.integration.leases import leases_end_in_time, leases_outlive_their_leader
from tests.integration.repeats import a_lost_answer_is_asked_for_again, a_withdrawn_call_frees_nothing_of_another
from tests.suites.faults.network import missing_requirements, run_isolated
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually

Scenario = Callable[[Path], str]

POLL_S = 0.002
"""The polling interval for conditions whose time is measured."""

RING = 5

COMPACT_ENTRIES = 100  # This is the lowest value that a cluster file allows.
PAST_COMPACTION = 3 * COMPACT_ENTRIES


# ---- shared steps


def take(client: LockdClient, names: Iterable[str], at_once: int = 8) -> dict[str, int]:
    """Takes all these locks without a TTL, and returns their fencing tokens by name."""

    def one(name: str) -> tuple[str, int]:
        answer = client.try_lock(name, ttl=0)
        assert answer.acquired, f"{name} is held by {answer.holders}"
        return name, answer.token

    with ThreadPoolExecutor(at_once) as pool:
        return dict(pool.map(one, names))


def pass_entries(client: LockdClient, count: int) -> None:
    """Adds at least `count` entries to the log. The calls are sequential, so each gets an entry of its own."""
    for _ in range(0, count, 2):
        answer = client.try_lock("passing", ttl=0)
        assert answer.acquired
        assert client.unlock(answer.token).released


def run_preset(preset: str, *options: str) -> str:
    """Runs one round of a preset of the fault runner with a fixed seed, and returns the runner's output."""
    return run_suite("tests.suites.faults.run", preset, *options, "--rounds", "1", "--seed", "1")


def run_suite(module: str, *arguments: str) -> str:
    """Runs a suite in network namespaces of its own, and returns its indented output."""
    done = run_isolated(module, [*arguments, "--isolated"], capture=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return "".join(f"\n       {line}" for line in done.stdout.splitlines())


# ---- the scenarios


def a_lock_through_each_node(folder: Path) -> str:
    """A lock taken through any node is visible, refused and releasable through every other node."""
    with running(folder) as cluster:
        clients = {id: cluster.client(id) for id in cluster.nodes}
        tokens = []
        for here, client in clients.items():
            name = f"through-{here}"
            grant = client.try_lock(name, ttl=0)
            assert grant.acquired
            tokens.append(grant.token)
            for there, other in clients.items():
                assert other.is_locked(name), f"taken through node {here}, not seen through node {there}"
                refused = other.try_lock(name, ttl=0)
                assert not refused.acquired
                assert [holder.token for holder in refused.holders] == [grant.token]
                assert tokens_of(other.list(name)) == {name: grant.token}
            last = clients[cluster.others(here)[0]]
            assert last.unlock(grant.token, name=name).released
            assert not any(other.is_locked(name) for other in clients.values())
        assert tokens == sorted(tokens)
        for client in clients.values():
            client.close()
        return f"{len(clients)} nodes, each seen through all of them; tokens {tokens}"


def crashes_under_load(_folder: Path) -> str:
    """Every kind of client carries on when the leader is killed or stopped, and when all nodes are killed."""
    return run_preset("crashes")


def waiters_keep_their_places(_folder: Path) -> str:
    """Processes that keep queueing for one lock keep their places when the leader is killed."""
    return run_preset("queue-order", "--fault", "kill-leader")


def holders_lose_their_locks(_folder: Path) -> str:
    """Holders that are paused or cut off past their leases stop before the next client gets their locks."""
    return run_preset("lost-locks")


def calls_are_linearizable(_folder: Path) -> str:
    """Locks, waits, leases and lock objects keep their guarantees while the leader is killed, frozen and cut off."""
    return run_suite("tests.suites.linearizability.run", "--seeds", "1", "--minutes", "0")


def a_follower_falls_behind_compaction(folder: Path) -> str:
    """A follower that missed a compaction, and one that lost its data directory, both catch up from a snapshot."""
    with running(folder, settings={"compact_entries": COMPACT_ENTRIES}) as cluster:
        first, second = cluster.others(cluster.wait_for_leader())
        with cluster.client() as client:
            kept = take(client, [f"kept/{number:02}" for number in range(20)])
            assert cluster.stop(first) == [0]
            behind = held_index(cluster)
            pass_entries(client, PAST_COMPACTION)
            late, log_line = catches_up_by_snapshot(cluster, first)
            cluster.kill(second)
            cluster.empty_data_directory(second)
            pass_entries(client, PAST_COMPACTION)
            rejoined, _ = catches_up_by_snapshot(cluster, second)
            cluster.wait_for_log(second, "rejoined with an empty store")
            # Both must be voters again: with the third node down, there is no quorum without them.
            third = cluster.wait_for_leader()
            if third not in (first, second):
                cluster.kill(third)
                cluster.wait_for_leader(first, second)
            with cluster.client(first, second) as pair:
                kept |= take(pair, ["after"])
        for id in (first, second):
            assert held_through(cluster, id, "kept/") == {name: kept[name] for name in kept if name != "after"}
        return (
            f"node {first}, {log_line['index'] - behind} entries behind, caught up in {milliseconds(late)}; "
            f"node {second} rejoined without its data directory in {milliseconds(rejoined)}; "
            "the two alone acknowledge"
        )


def held_index(cluster: Cluster) -> int:
    return max(status.last_log_index for status in cluster.statuses().values())


def catches_up_by_snapshot(cluster: Cluster, id: int) -> tuple[float, dict[str, int]]:
    """Starts a node, and returns how long it took to catch up and its log line about the snapshot."""
    first_kept = min(status.first_log_index for status in cluster.statuses().values())
    goal = held_index(cluster)
    before = len(cluster.nodes[id].log_events("snapshot installed"))
    began = time.monotonic()
    cluster.start(id)
    cluster.wait_until_applied(id, goal)
    took = time.monotonic() - began
    line = cluster.wait_for_log(id, "snapshot installed", after=before)
    assert line["index"] >= first_kept - 1
    cluster.wait_until_healthy()
    return took, line


def a_ring_is_refused(folder: Path) -> str:
    """When each agent wants the next one's lock, the wait that closes the cycle is refused and lists that cycle."""
    names = [f"ring/{index}" for index in range(RING)]
    may_ask = [threading.Event() for _ in names]

    def hold_and_ask(index: int) -> tuple[CycleLink, ...]:
        """Holds one lock and waits for the next. Returns the cycle if that is refused."""
        client, session = clients[index], sessions[index]
        with client.lock(names[index], session=session):
            may_ask[index].wait(TIMEOUT_S)
            try:
                with client.lock(names[(index + 1) % RING], session=session):
                    return ()
            except DeadlockError as error:
                assert [client.get(name).waiters_count for name in names] == [0, *[1] * (RING - 1)]
                return error.cycle

    def waiters() -> int:
        return len(list(clients[0].waiters()))

    with running(folder) as cluster, ThreadPoolExecutor(RING) as pool, ExitStack() as stack:
        clients = [stack.enter_context(cluster.client(index % 3 + 1)) for index in range(RING)]
        sessions = [client.open_session() for client in clients]
        agents = [pool.submit(hold_and_ask, index) for index in range(RING)]
        eventually(lambda: len(list(clients[0].list())) == RING)
        for event in may_ask[:-1]:
            event.set()
        eventually(lambda: waiters() == RING - 1)
        may_ask[-1].set()
        *granted, cycle = [agent.result(TIMEOUT_S) for agent in agents]
        assert granted == [()] * (RING - 1)
        assert [link.name for link in cycle] == names
        assert [link.session_id for link in cycle] == [session.id for session in (sessions[-1], *sessions[:-1])]
        assert len({link.agent for link in cycle}) == RING
        return " -> ".join(f"session {link.session_id} waits for {link.name}" for link in cycle)


def the_leader_stands_still(folder: Path) -> str:
    """A leader that is paused until another is elected does not act on its stale state when it resumes."""
    with running(folder) as cluster:
        leader = cluster.wait_for_leader()
        others = cluster.others(leader)
        with cluster.client(*others) as client, cluster.client(leader) as through_the_old_one:
            before = take(client, ["before"])["before"]
            began = time.monotonic()
            with cluster.paused(leader):
                cluster.wait_for_leader(*others, every_s=POLL_S)
                took_over_after = time.monotonic() - began
                assert client.unlock(before).released
                during = take(client, ["before", "during"])
            refused = through_the_old_one.try_lock("during", ttl=0)
            assert not refused.acquired
            assert tokens_of(through_the_old_one.list()) == during
            assert during["before"] > before
        cluster.wait_until_healthy()
        assert cluster.leader() in others
        return f"another leader after {milliseconds(took_over_after)}; the old one, awake again, refused what it lost"


def missing_for(scenario: Scenario) -> list[str]:
    """Returns what the user must do before this machine can run a scenario."""
    if scenario in (crashes_under_load, waiters_keep_their_places):
        return missing_requirements(drops_packets=False)
    if scenario in (holders_lose_their_locks, calls_are_linearizable):
        return missing_requirements(drops_packets=True)
    return []


SCENARIOS: dict[str, Scenario] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        a_lock_through_each_node,
        crashes_under_load,
        waiters_keep_their_places,
        holders_lose_their_locks,
        calls_are_linearizable,
        a_follower_falls_behind_compaction,
        the_leader_stands_still,
        a_ring_is_refused,
        leases_end_in_time,
        leases_outlive_their_leader,
        a_lost_answer_is_asked_for_again,
        a_withdrawn_call_frees_nothing_of_another,
    )
}
