"""Tests the warnings that a node logs when its disk is nearly full or it has no leader."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from lockd.metrics.disk import REMIND_S, Disk, DiskSpace
from lockd.metrics.leaderless import FIRST_S, LeaderlessWarning

GIB = 1024**3


@pytest.mark.parametrize(
    ("free", "size", "is_little"),
    [
        (GIB - 1, 100 * GIB, True),
        (GIB, 100 * GIB, False),
        (GIB // 2, GIB, False),
        (GIB // 5 - 1, GIB, True),
        (0, 0, False),
    ],
)
def test_low_disk_threshold_depends_on_free_space_and_size(free: int, size: int, is_little: bool):
    assert DiskSpace(free, size).is_low is is_little


def test_low_disk_space_and_its_recovery_are_logged(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    disk, room = Disk(tmp_path), [DiskSpace(GIB // 2, 100 * GIB)]
    monkeypatch.setattr(disk, "space", lambda: room[0])
    with capture_logs() as logs:
        disk.poll()
        disk.poll()
        monkeypatch.setattr("time.monotonic", lambda: 10.0 * REMIND_S + 10**9)
        disk.poll()
        room[0] = DiskSpace(50 * GIB, 100 * GIB)
        disk.poll()
        disk.poll()
    assert [line["log_level"] for line in logs] == ["warning", "warning", "info"]


def test_disk_usage_is_left_unreported_if_the_data_directory_is_unset_or_missing():
    assert Disk(None).space() == DiskSpace()
    assert Disk(Path("/no/such/folder")).space() == DiskSpace()


@dataclass
class Member:
    reaches_leader: bool = False
    voters: frozenset[int] = frozenset({1, 2, 3})
    others: frozenset[int] = frozenset({2, 3})
    connected: frozenset[int] = field(default_factory=frozenset)
    ignored: frozenset[int] = frozenset()
    peer_leaders: dict[int, int] = field(default_factory=dict)


def said(member: Member, *moments: float) -> list[str]:
    leaderless = LeaderlessWarning(lambda: cast("Any", member), lambda: member.peer_leaders, now=0.0)
    with capture_logs() as logs:
        for moment in moments:
            leaderless.poll(moment)
    return [str(line["event"]) for line in logs]


def test_a_connected_learner_does_not_make_a_quorum():
    (line,) = said(Member(connected=frozenset({4})), FIRST_S)
    assert "reaches 1 of 3 nodes, which is not a quorum" in line


def test_learner_does_not_count_itself_towards_the_quorum():
    (line,) = said(Member(others=frozenset({1, 2, 3}), connected=frozenset({1})), FIRST_S)
    assert "reaches 1 of 3 nodes, which is not a quorum" in line


def test_warning_about_a_missing_leader_explains_the_cause():
    (alone,) = said(Member(), FIRST_S - 1, FIRST_S, FIRST_S + 1)
    assert "reaches 1 of 3 nodes, which is not a quorum; unreachable: 2, 3" in alone
    (slow,) = said(Member(connected=frozenset({2, 3}), peer_leaders={2: 0, 3: 0}), FIRST_S)
    assert "run `lockd doctor`, which names slow disks and links" in slow
    assert said(Member(reaches_leader=True), FIRST_S, 2 * FIRST_S) == []


def test_node_that_receives_nothing_from_its_peers_points_at_its_peer_port():
    (line,) = said(Member(connected=frozenset({2, 3})), FIRST_S)
    assert line.startswith("this node hears no leader")
    assert "it can connect to nodes 2, 3, but receives nothing" in line
    assert "incoming connections to this node's peer port" in line
    assert "election_timeout" not in line


@pytest.mark.parametrize("connected", [{2}, {2, 3}])
def test_node_whose_peer_has_a_leader_points_at_its_link_to_that_leader(connected):
    (line,) = said(Member(connected=frozenset(connected), peer_leaders={2: 3}), FIRST_S)
    assert "according to node 2, node 3 is the leader. Check the link between this node and node 3" in line
    assert "election_timeout" not in line


def test_leaderless_warning_ignores_time_spent_joining():
    leaderless = LeaderlessWarning(cast("Any", Member), dict, now=0.0)
    with capture_logs() as logs:
        leaderless.poll(5 * FIRST_S, votes=False)
        leaderless.poll(5 * FIRST_S + 1)
    assert logs == []


def test_leaderless_warning_attributes_an_ignored_peer_to_a_wrong_data_directory():
    (line,) = said(Member(connected=frozenset({2, 3}), ignored=frozenset({3})), 10.0)
    assert "ignores node 3, for the reason that `lockd doctor` gives" in line
