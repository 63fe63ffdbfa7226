"""Tests that `lockd status` and `doctor` name slow disks and links, and say whether they delay all calls."""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from lockd.cli.commands import status as status_command
from lockd.diagnosis.findings import diagnose
from lockd.diagnosis.health import StatusResult, health
from lockd_client import Member, Status
from tests.cli.command import run
from tests.cli.statuses import PLACES, WELL

ALL_LINKS = ((1, 2), (1, 3), (2, 3))


def cluster(
    disks: Mapping[int, float] | None = None, links: Mapping[tuple[int, int], float] | None = None
) -> list[Status]:
    """Returns the statuses of three nodes with these write times and round trips. Node 1 is the leader."""
    both_ways = {frozenset(ends): seconds for ends, seconds in (links or {}).items()}
    return [
        replace(
            each,
            write_time=(disks or {}).get(each.node_id, 0.002),
            write_time_max=(disks or {}).get(each.node_id, 0.002),
            peers=tuple(
                replace(peer, round_trip=both_ways.get(frozenset((each.node_id, peer.node_id)), 0.001))
                for peer in each.peers
            ),
        )
        for each in WELL
    ]


def answers(statuses: list[Status]) -> tuple[StatusResult, ...]:
    return tuple(StatusResult(PLACES[each.node_id], each, queried_at=1000.0) for each in statuses)


def found(statuses: list[Status]) -> list[str]:
    return [f"{each.about}: {each.what}" for each in diagnose(answers(statuses))]


def test_hard_disks_and_links_between_continents_are_not_slow():
    statuses = cluster(dict.fromkeys(PLACES, 0.06), dict.fromkeys(ALL_LINKS, 0.3))
    assert found(statuses) == []
    assert "slow" not in health(answers(statuses))


def test_equally_slow_disks_are_named_in_one_finding():
    assert found(cluster(dict.fromkeys(PLACES, 3.0))) == [
        "disks: nodes 1, 2, 3 have slow disks: a write takes 3.0s on node 1, 3.0s on node 2, 3.0s on node 3"
    ]


def test_slow_link_is_named_once_although_both_ends_report_it():
    assert found(cluster(links={(2, 3): 1.0})) == [
        "links: the network is slow: a round trip takes 1.0s between nodes 2 and 3"
    ]


@pytest.mark.parametrize(
    ("disks", "links", "delays_all", "better_leader"),
    [
        pytest.param([2], [], False, None, id="one follower"),
        pytest.param([2, 3], [], True, None, id="both followers"),
        pytest.param([1], [], True, 2, id="the leader"),
        pytest.param([1, 2, 3], [], True, None, id="all disks"),
        pytest.param([], [(1, 2)], False, None, id="one link"),
        pytest.param([], [(1, 2), (1, 3)], True, 2, id="the leader's links"),
        pytest.param([], ALL_LINKS, True, None, id="all links"),
        pytest.param([2], [(1, 3)], True, None, id="a disk and the link to the other follower"),
    ],
)
def test_advice_says_whether_all_calls_are_slow_and_suggests_only_a_transfer_that_helps(
    disks, links, delays_all, better_leader
):
    replies = answers(cluster(dict.fromkeys(disks, 1.0), dict.fromkeys(links, 1.0)))
    advice = next(diagnose(replies)).do
    assert health(replies).endswith("; all calls are slow") == delays_all
    assert ("All calls are slow" in advice) == delays_all
    assert advice.partition("lockd transfer")[2] == (f" --to {better_leader}" if better_leader else "")


def test_one_slow_follower_delays_all_calls_while_the_other_is_down():
    up = [
        replace(each, peers=tuple(replace(peer, connected=peer.node_id != 3) for peer in each.peers))
        for each in cluster({2: 1.0})[:2]
    ]
    assert health(answers(up)).endswith("; all calls are slow")


def test_nodes_that_were_not_asked_are_neither_taken_for_slow_nor_suggested_as_the_leader():
    assert "slow" not in health(answers(cluster({2: 1.0})[1:2]))
    assert "transfer" not in next(diagnose(answers(cluster({1: 1.0})[:1]))).do


@pytest.mark.parametrize("slow", [{"disks": {3: 9.0}}, {"links": {(1, 3): 9.0}}], ids=["disk", "link"])
def test_doctor_does_not_advise_replacing_the_data_of_a_node_that_lags_because_it_is_slow(slow):
    members = tuple(Member(node_id=id, part="votes", address="", connected=True, behind=id == 3) for id in PLACES)
    (finding,) = diagnose(answers([replace(each, members=members) for each in cluster(**slow)]))
    assert "slow" in finding.what


def test_status_command_names_slow_disks_and_links_and_still_succeeds(monkeypatch):
    replies = answers(cluster({2: 1.0}, {(1, 3): 0.8}))
    monkeypatch.setattr(status_command, "query_nodes", lambda *_: replies)
    result = run("127.0.0.1:1", "status")
    assert result.exit_code == 0
    assert result.stderr.splitlines() == [
        "lockd: node 2 has a slow disk: a write takes 1.0s",
        "lockd: the network is slow: a round trip takes 0.8s between nodes 1 and 3",
    ]
    assert "slow to 3" in result.stdout.splitlines()[1]
    assert "slow" not in result.stdout.splitlines()[2]
