"""Tests `lockd member` on a single node. tests/integration/test_members.py changes members under load."""

import json
from collections.abc import Iterator

import pytest

from tests.cli.command import run
from tests.support.cluster import running
from tests.support.eventually import eventually


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running(tmp_path_factory.mktemp("member"), size=1) as cluster:
        endpoint = cluster.nodes[1].endpoint

        def has_no_older_member() -> bool:
            return "upgrade" not in run(endpoint, "member", "add", "9", "--wait", "0").output

        eventually(has_no_older_member)
        yield endpoint


def test_member_list_prints_a_table_or_json(endpoint: str) -> None:
    listed = run(endpoint, "member", "list")
    assert listed.stdout.split() == ["NODE", "ROLE", "ADDRESS", "LINK", "1", "voter", endpoint, "ok"]
    (member,) = json.loads(run(endpoint, "member", "list", "-o", "json").stdout)["members"]
    assert member == {
        "node_id": 1,
        "part": "votes",
        "address": endpoint,
        "connected": True,
        "priority": 0,
        "slow_disk": False,
        "behind": False,
    }


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("add", "9", "--wait", "0"), "nothing was changed: node 9 is not waiting to join"),
        (("remove", "9"), "node 9 is not a member (members: 1)"),
        (("remove", "1"), "nothing was changed: node 1 is the last voter"),
        (("replace", "9"), "node 9 is not a member. To add it: lockd member add 9"),
        (
            ("replace", "1", "--wait", "0"),
            "nothing was changed: node 1 is a member, and is still running with its data",
        ),
    ],
)
def test_impossible_membership_change_is_refused_with_the_reason(
    endpoint: str, arguments: tuple[str, ...], said: str
) -> None:
    result = run(endpoint, "member", *arguments)
    assert (result.exit_code, result.stderr.strip()) == (1, f"lockd: {said}")


@pytest.mark.slow
def test_adding_an_existing_cluster_member_succeeds(endpoint: str) -> None:
    assert run(endpoint, "member", "add", "1").exit_code == 0
