"""Tests that `lockd status`, `doctor` and `member` count only the voters that a quorum can rely on."""

from dataclasses import replace

import pytest

from lockd.cli.commands.member import _are_voters
from lockd.cli.commands.status import _behind, _row
from lockd.diagnosis.findings import diagnose
from lockd.diagnosis.health import StatusResult, health, tolerance_of, why_no_leader
from lockd_client import Member, Peer, Status
from tests.cli.statuses import status


def node(id: int, voters: int = 3, *, behind: tuple[int, ...] = (), waiting: tuple[int, ...] = ()) -> Status:
    """Returns the status of a member of a cluster that node 1 leads."""
    parts = dict.fromkeys(range(1, voters + 1), "votes") | dict.fromkeys(waiting, "waits")
    members = [
        Member(node_id=each, part=part, address=f"db{each}:2080", connected=True, behind=each in behind)
        for each, part in parts.items()
    ]
    peers = [
        Peer(node_id=each, address=f"db{each}:2080", connected=True, match_index=9000 * (id == 1))
        for each in range(1, voters + 1)
        if each != id
    ]
    return replace(status(id), members=tuple(members), peers=tuple(peers))


def joining(id: int, nodes: int) -> Status:
    return replace(node(id, nodes), role="joining", leader_id=0, members=())


def answers(*statuses: Status) -> tuple[StatusResult, ...]:
    return tuple(StatusResult(f"db{each.node_id}:2080", each, queried_at=1000.0) for each in statuses)


def with_peer(of: Status, id: int, **changes: object) -> Status:
    peers = [replace(peer, **changes) if peer.node_id == id else peer for peer in of.peers]  # type: ignore[arg-type]  # fields of Peer
    return replace(of, peers=tuple(peers))


@pytest.mark.parametrize(("voters", "failures"), [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (9, 4)])
def test_healthy_cluster_tolerates_the_failure_of_a_minority(voters: int, failures: int):
    assert tolerance_of(answers(*(node(id, voters) for id in range(1, voters + 1)))).failures == failures


def test_nodes_that_wait_to_be_added_do_not_raise_the_tolerance():
    found = answers(*(node(id, waiting=(4, 5)) for id in (1, 2, 3)), joining(4, 5), joining(5, 5))
    assert health(found) == "3 of 3 nodes are up; node 1 is the leader; the cluster tolerates 1 failure"


@pytest.mark.parametrize(
    "statuses",
    [
        (node(1, behind=(3,)), node(2), node(3)),
        (node(1), node(2), joining(3, 3)),
        (with_peer(node(1), 3, match_index=0), node(2), node(3)),
        (node(2, behind=(3,)), node(3, behind=(3,))),
    ],
    ids=["behind", "joining", "older leader", "without the leader's status"],
)
def test_voter_that_cannot_vote_or_keep_up_lowers_the_tolerance_and_is_not_ok(statuses: tuple[Status, ...]):
    found = answers(*statuses)
    assert health(found) == (
        "3 of 3 nodes are up, but node 3 does not count towards the quorum; node 1 is the leader; "
        "one more failure would lose the quorum"
    )
    assert [_row(each, _behind(found))[10] for each in found[-2:]] == ["ok", "behind"]


def test_doctor_reports_a_member_that_does_not_keep_up():
    (finding,) = diagnose(answers(node(1, behind=(3,)), node(2), node(3)))
    assert finding.what == "node 3 is connected, but does not keep up with the leader"


def test_cluster_tolerates_no_failure_if_its_followers_cannot_reach_each_other():
    found = answers(node(1), with_peer(node(2), 3, connected=False), node(3))
    assert tolerance_of(found).failures == 0


def test_lack_of_a_leader_is_blamed_on_the_nodes_that_cannot_vote():
    found = answers(replace(node(2), leader_id=0), joining(1, 3), joining(3, 3))
    assert why_no_leader(found) == "there is no leader: 3 of 3 nodes are up, but nodes 1, 3 cannot vote"


@pytest.mark.parametrize(
    ("waiting", "commands"),
    [
        ((4, 5), "lockd transfer --to 1 && lockd member add 4 5"),
        ((), "lockd transfer --to 3 && lockd member remove 4 && lockd member remove 5"),
    ],
)
def test_doctor_gives_the_commands_that_make_nodes_count_the_same_voters(waiting: tuple[int, ...], commands: str):
    found = diagnose(answers(node(1, waiting=waiting), node(3, 5)))
    assert [each.do.partition("members: ")[2] for each in found if each.about == "files"] == [commands]


def test_member_add_is_not_done_until_the_new_voters_keep_up():
    assert _are_voters(node(1, 5), (4, 5))
    assert not _are_voters(node(1, 5, behind=(5,)), (4, 5))
    assert not _are_voters(with_peer(node(1, 5), 4, match_index=0), (4, 5))
