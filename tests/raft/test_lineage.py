"""Tests the count of independent nodes."""

import pytest

from lockd.raft.safeguards.lineage import UNKNOWN, Lineage, outvotes, votes


def lineage(node: int, *sources: int) -> Lineage:
    return Lineage(node, frozenset(sources))


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        pytest.param([lineage(1), lineage(2), lineage(3)], 3, id="no copies"),
        pytest.param([lineage(1), lineage(2, 1)], 1, id="a source and its copy"),
        pytest.param([lineage(2, 1), lineage(3, 1)], 1, id="two copies of one source"),
        pytest.param([lineage(1), lineage(3, 1, 2)], 1, id="a copy of a copy"),
        pytest.param([lineage(1), lineage(2), lineage(3, 1, 2)], 2, id="two sources of one copy"),
        pytest.param([lineage(3, 1), lineage(4, 2)], 2, id="copies of different sources"),
        pytest.param([lineage(1, UNKNOWN), lineage(2, 3)], 1, id="a copy of unknown origin"),
    ],
)
def test_related_states_have_one_vote(nodes: list[Lineage], expected: int):
    assert votes(nodes) == expected


@pytest.mark.parametrize(
    ("side", "other", "voters", "expected"),
    [
        pytest.param([lineage(2), lineage(3)], [lineage(1)], 3, True, id="two against one"),
        pytest.param([lineage(2)], [lineage(1)], 3, False, id="a tie"),
        pytest.param([lineage(2), lineage(3, 2)], [lineage(1)], 3, False, id="a source and its copy against one"),
        pytest.param([lineage(2), lineage(3)], [lineage(1)], 5, False, id="two voters are down"),
        pytest.param([lineage(2), lineage(5)], [lineage(1), lineage(3, 1), lineage(4, 1)], 5, True, id="three copies"),
    ],
)
def test_a_side_needs_two_votes_and_a_majority_to_outvote_another(side, other, voters: int, expected: bool):
    assert outvotes(side, [side, other], voters) is expected
