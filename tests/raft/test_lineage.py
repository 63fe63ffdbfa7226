"""Tests the count of independent witnesses."""

import pytest

from lockd.raft.safeguards.lineage import UNKNOWN, Witness, outvotes, votes


def witness(node: int, *sources: int) -> Witness:
    return Witness(node, frozenset(sources))


@pytest.mark.parametrize(
    ("witnesses", "expected"),
    [
        pytest.param([witness(1), witness(2), witness(3)], 3, id="no copies"),
        pytest.param([witness(1), witness(2, 1)], 1, id="a source and its copy"),
        pytest.param([witness(2, 1), witness(3, 1)], 1, id="two copies of one source"),
        pytest.param([witness(1), witness(3, 1, 2)], 1, id="a copy of a copy"),
        pytest.param([witness(1), witness(2), witness(3, 1, 2)], 2, id="two sources of one copy"),
        pytest.param([witness(3, 1), witness(4, 2)], 2, id="copies of different sources"),
        pytest.param([witness(1, UNKNOWN), witness(2, 3)], 1, id="a copy of unknown origin"),
    ],
)
def test_related_states_have_one_vote(witnesses: list[Witness], expected: int):
    assert votes(witnesses) == expected


@pytest.mark.parametrize(
    ("side", "other", "voters", "expected"),
    [
        pytest.param([witness(2), witness(3)], [witness(1)], 3, True, id="two against one"),
        pytest.param([witness(2)], [witness(1)], 3, False, id="a tie"),
        pytest.param([witness(2), witness(3, 2)], [witness(1)], 3, False, id="a source and its copy against one"),
        pytest.param([witness(2), witness(3)], [witness(1)], 5, False, id="two voters are down"),
        pytest.param([witness(2), witness(5)], [witness(1), witness(3, 1), witness(4, 1)], 5, True, id="three copies"),
    ],
)
def test_a_side_needs_two_votes_and_a_majority_to_outvote_another(side, other, voters: int, expected: bool):
    assert outvotes(side, [side, other], voters) is expected
