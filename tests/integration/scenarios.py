"""Scenarios that crash, pause and restart a cluster of real processes. `scripts/integration` runs them.

A scenario is given an empty folder. It raises AssertionError if it fails, and otherwise describes what it measured.
"""

import itertools
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from lockd_client import LockdClient
from tests.integration.checks import check_holds, held_through, milliseconds, spread, tokens_of
from tests.integration.contender import Contenders
from tests.integration.leases import leases_end_in_time, leases_outlive_their_leader
from tests.integration.losses import holders_that_are_paused_past_their_lease, holders_without_a_network
from tests.integration.repeats import a_lost_answer_is_asked_for_again, a_withdrawn_call_frees_nothing_of_another
from tests.integration.turns import (
    a_ring_is_refused,
    readers_let_writers_through,
    singles_let_sets_through,
    tasks_and_threads_of_one_client,
    waiters_take_turns,
)
from tests.support.cluster import Cluster, running
from tests.support.load import LoadProcesses
from tests.support.tally import Tally
from tests.support.workloads import contending

Scenario = Callable[[Path], str]

POLL_S = 0.002
"""The polling interval for conditions whose time is measured."""

KILLS = 5
KILLS_UNDER_LOAD = 2
TRANSFERS = 2
ACKNOWLEDGED = 300
ROUNDS = 25
ROUND_OF_THE_KILL = 12
CONTENDERS = 8
LOAD_PROCESSES = 3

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


@contextmanager
def under_load(cluster: Cluster) -> Iterator[LoadProcesses]:
    """Runs client processes that take and release locks, and waits until they are at work."""
    with LoadProcesses(contending, cluster.client_environments(LOAD_PROCESSES)) as load:
        load.wait_for_grants(10 * LOAD_PROCESSES)
        yield load


def describe_calls(tally: Tally) -> str:
    return f"{tally.calls} calls, the longest took {milliseconds(tally.longest_s)}"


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


def the_leader_is_killed_under_load(folder: Path) -> str:
    """When the leader is killed under load, every call gets a reply, and every reply turns out to be true."""
    with running(folder) as cluster, under_load(cluster) as load:
        for _ in range(KILLS_UNDER_LOAD):
            leader = cluster.wait_for_leader()
            cluster.kill(leader)
            cluster.wait_for_leader(*cluster.others(leader))
            load.wait_for_grants(100)
            cluster.start(leader)
            cluster.wait_until_healthy()
            load.wait_for_grants(50)
        load.stop()
        check_holds(cluster, load.held)
        return (
            f"{KILLS_UNDER_LOAD} kills, {LOAD_PROCESSES} processes: {describe_calls(load.total)}; "
            f"{load.ledger.grants} grants, of which {len(load.held)} were kept and are still held; "
            f"retries: {load.total.unknown} after an unknown outcome, {load.total.unavailable} while unavailable"
        )


def all_are_killed_at_once(folder: Path) -> str:
    """Acknowledged locks survive when all three nodes are killed and then restarted in another order."""
    with running(folder) as cluster:
        with cluster.client() as client:
            acknowledged = take(client, [f"kept/{number:03}" for number in range(ACKNOWLEDGED)])
        cluster.kill(*cluster.nodes)
        began = time.monotonic()
        cluster.start(*reversed(cluster.nodes))
        leader = cluster.wait_until_healthy(every_s=0.02)
        back_after = time.monotonic() - began
        for id in cluster.nodes:
            assert held_through(cluster, id) == acknowledged, f"through node {id}"
        with cluster.client() as client:
            later = client.try_lock("later", ttl=0)
            assert later.token > max(acknowledged.values())
        return (
            f"{len(acknowledged)} locks, the same through each node after kill -9 of all; "
            f"node {leader} leads {milliseconds(back_after)} after the start in the order 3, 2, 1"
        )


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


def one_winner_a_round(folder: Path) -> str:
    """When processes race for one lock, exactly one wins each round, even if the leader is killed during it."""
    with running(folder) as cluster, Contenders(CONTENDERS, cluster.endpoints()) as contenders:
        tokens: list[int] = []
        in_flight = 0
        for number in range(1, ROUNDS + 1):
            leader = cluster.wait_for_leader()
            contenders.ask_all("attempt", name="the-prize")
            if number == ROUND_OF_THE_KILL:
                killed_at = time.monotonic()
                cluster.kill(leader)
            answers = contenders.answers()
            winners = [index for index, answer in enumerate(answers) if answer["token"]]
            assert len(winners) == 1, f"round {number}: {answers}"
            tokens.append(answers[winners[0]]["token"])
            assert contenders.processes[winners[0]].call("release") is True, f"round {number}"
            if number == ROUND_OF_THE_KILL:
                in_flight = sum(answer["answered"] > killed_at for answer in answers)
                cluster.start(leader)
        assert all(before < after for before, after in itertools.pairwise(tokens)), tokens
        cluster.wait_until_healthy()
        assert all(held_through(cluster, id) == {} for id in cluster.nodes)
        contenders.ask_all("tally")
        unknown = sum(Tally.from_json(answer).unknown for answer in contenders.answers())
        return (
            f"{ROUNDS} rounds of {CONTENDERS} processes, one grant in each, also in round {ROUND_OF_THE_KILL} with its "
            f"kill -9 of the leader while {in_flight} calls were under way; tokens {tokens[0]} to {tokens[-1]}, "
            f"rising; retries after an unknown outcome: {unknown}"
        )


def leaders_are_killed(folder: Path) -> str:
    """Measures how long the cluster has no leader after the leader is killed. No limit is asserted."""
    with running(folder) as cluster:
        until_leader, until_lock = [], []
        with cluster.client() as client:
            for number in range(KILLS):
                cluster.wait_until_healthy()
                leader = cluster.wait_for_leader()
                others = cluster.others(leader)
                cluster.statuses(others)  # Connect now, so that the first poll is not slower.
                process = cluster.nodes[leader].process
                assert process is not None
                began = time.monotonic()
                process.send_signal(signal.SIGKILL)
                cluster.wait_for_leader(*others, every_s=POLL_S)
                until_leader.append(time.monotonic() - began)
                assert client.try_lock(f"after-kill/{number}", ttl=0).acquired
                until_lock.append(time.monotonic() - began)
                cluster.wait_for_exit(leader)
                cluster.start(leader)
        return (
            f"{KILLS} kills: a new leader after {spread(until_leader)}; a lock acknowledged after {spread(until_lock)}"
        )


def the_leader_is_told_to_stop_under_load(folder: Path) -> str:
    """On SIGTERM the leader transfers leadership and exits with 0, and no client's call fails."""
    with running(folder) as cluster, under_load(cluster) as load:
        stopped = []
        for _ in range(TRANSFERS):
            leader = cluster.wait_for_leader()
            others = cluster.others(leader)
            process = cluster.nodes[leader].process
            assert process is not None
            began = time.monotonic()
            process.send_signal(signal.SIGTERM)
            cluster.wait_for_leader(*others, every_s=POLL_S)
            stopped.append(time.monotonic() - began)
            assert cluster.wait_for_exit(leader) == 0
            load.wait_for_grants(50)
            cluster.start(leader)
            cluster.wait_until_healthy()
        load.stop()
        retries = load.total.unknown + load.total.unavailable
        assert retries == 0, f"{retries} calls had to be retried"
        check_holds(cluster, load.held)
        return (
            f"{TRANSFERS} leadership transfers, {spread(stopped)} to the next leader; "
            f"{describe_calls(load.total)}, none failed; exit code 0"
        )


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


SCENARIOS: dict[str, Scenario] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        a_lock_through_each_node,
        one_winner_a_round,
        the_leader_is_killed_under_load,
        all_are_killed_at_once,
        a_follower_falls_behind_compaction,
        leaders_are_killed,
        the_leader_is_told_to_stop_under_load,
        the_leader_stands_still,
        waiters_take_turns,
        readers_let_writers_through,
        singles_let_sets_through,
        a_ring_is_refused,
        tasks_and_threads_of_one_client,
        leases_end_in_time,
        leases_outlive_their_leader,
        holders_that_are_paused_past_their_lease,
        holders_without_a_network,
        a_lost_answer_is_asked_for_again,
        a_withdrawn_call_frees_nothing_of_another,
    )
}
