"""Tests that nodes measure the network's round trip, and take neither a disk nor a busy CPU for the network."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lockd.raft.peer_messages import PeerStatus
from lockd.raft.round_trips import SAMPLES, UNHEARD_MIN, RoundTrips
from lockd.raft.ticker import TICK_S, Ticker
from tests.raft.cluster import HOP_S, Cluster


def measured(cluster: Cluster, node: int) -> dict[int, float]:
    return dict(cluster.members[node].replica.status().round_trips_s)


@pytest.mark.slow
def test_both_ends_measure_a_slow_link_until_it_recovers():
    cluster = Cluster()
    one, other = (member.id for member in cluster.followers)
    leader = cluster.leader.id
    cluster.hop_s = lambda *ends: 0.5 if set(ends) == {one, other} else HOP_S
    cluster.run(SAMPLES + 3)
    assert measured(cluster, one) == pytest.approx({other: 1.0, leader: 2 * HOP_S}, abs=1e-3)
    assert measured(cluster, other) == pytest.approx({one: 1.0, leader: 2 * HOP_S}, abs=1e-3)
    cluster.hop_s = lambda *_: HOP_S
    cluster.run(3)
    assert measured(cluster, one)[other] == pytest.approx(2 * HOP_S, abs=1e-3)


@pytest.mark.slow
def test_slow_disks_do_not_lengthen_the_round_trip():
    cluster = Cluster()
    leader = cluster.leader
    for member in cluster.alive:
        member.disk.write_s = 3.0
    for number in range(40):
        cluster.acquire(number, leader)
        cluster.run(1)
    assert list(measured(cluster, leader.id).values()) == pytest.approx([2 * HOP_S] * 2, abs=1e-3)


@pytest.mark.slow
def test_peer_that_is_down_or_sends_no_timestamps_has_no_round_trip():
    cluster = Cluster()
    leader, (old, down) = cluster.leader, cluster.followers
    cluster.taps.append(
        lambda source, _target, sent: (
            replace(sent.content, timestamps=None)
            if source == old.id and type(sent.content) is PeerStatus
            else sent.content
        )
    )
    cluster.run(SAMPLES + 2)
    assert measured(cluster, leader.id).keys() == {down.id}
    down.kill()
    cluster.run(0.1)
    assert measured(cluster, leader.id) == {}


@pytest.mark.parametrize("network_s", [0.0, 1.0])
@pytest.mark.parametrize("blocked_s", [0.5, 5.0])
def test_time_in_which_an_event_loop_is_blocked_does_not_count_as_the_network(network_s, blocked_s):
    now, loop = 100.0, Mock()
    clock = SimpleNamespace(monotonic=lambda: now)
    ticker = Ticker(clock, 1.0)
    one, other = RoundTrips(clock, ticker.unread_s), RoundTrips(clock, ticker.unread_s)

    def tick_after(seconds: float) -> None:
        nonlocal now
        now += seconds
        _, callback, argument = loop.call_later.call_args.args
        callback(argument)

    with ticker.ticking(loop):
        for sender, receiver in [(one, other), (other, one)] * SAMPLES:
            timestamps = sender.stamp(1)
            for _ in range(round(network_s / 2 / TICK_S)):
                tick_after(TICK_S)
            tick_after(blocked_s)  # A loop runs its overdue timers before it reads its sockets.
            receiver.note(1, timestamps)
    assert one.seconds[1] == pytest.approx(network_s, abs=5 * TICK_S)


@pytest.mark.slow
def test_follower_knows_when_the_leader_does_not_hear_it():
    cluster = Cluster()
    leader, (mute, other) = cluster.leader, cluster.followers
    cluster.run(2)
    cluster.taps.append(lambda source, target, sent: None if (source, target) == (mute.id, leader.id) else sent.content)
    cluster.run(UNHEARD_MIN + 1.1)
    assert mute.replica.reaches_leader
    assert [each.replica.is_unheard for each in (leader, mute, other)] == [False, True, False]
    cluster.taps.clear()
    cluster.run(2.1)
    assert not mute.replica.is_unheard


@pytest.mark.slow
@pytest.mark.parametrize(("leader_s", "follower_s", "hop_s"), [(3, 0, HOP_S), (0, 3, HOP_S), (3, 3, HOP_S), (0, 0, 1)])
def test_slow_disks_and_links_do_not_make_a_follower_unheard(leader_s, follower_s, hop_s):
    cluster = Cluster()
    leader, followers = cluster.leader, cluster.followers
    cluster.hop_s = lambda *_: hop_s
    leader.disk.write_s = leader_s
    for member in followers:
        member.disk.write_s = follower_s
    for number in range(100):
        cluster.acquire(number, leader)
        cluster.run(0.3)
        assert not any(member.replica.is_unheard for member in followers)
