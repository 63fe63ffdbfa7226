"""Compares the client's record of answered request ids with a plain set."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lockd_client._engine.request_ids import GIVE_UP_S, NOT_AFTER_MS, RANGES_MAX, RequestIds


def covered(requests: RequestIds) -> set[int]:
    below, ranges = requests.acknowledgements()
    return set(range(1, below)) | {each for first, last in ranges for each in range(first, last + 1)}


@given(st.lists(st.integers(1, 40)))
def test_client_acknowledges_exactly_the_requests_whose_responses_it_has_received(answered: list[int]) -> None:
    requests = RequestIds(bytes)
    said: set[int] = set()
    for sequence in answered:
        requests.answered(sequence)
        said.add(sequence)
        assert covered(requests) == said
        below, ranges = requests.acknowledgements()
        edges = [below - 1, *(edge for each in ranges for edge in each)]
        assert edges == sorted(edges)
        gaps = zip([below - 1, *(last for _, last in ranges)], [first for first, _ in ranges], strict=False)
        assert all(first - last > 1 for last, first in gaps), "ranges that touch are one"


@pytest.mark.slow
@given(seed=st.integers(), count=st.integers(300, 2_000))
def test_client_acknowledges_only_responses_it_received_in_a_limited_number_of_id_ranges(seed: int, count: int) -> None:
    answered = random.Random(seed).sample(range(1, 2_001), count)
    requests = RequestIds(bytes)
    for sequence in answered:
        requests.answered(sequence)
    assert len(requests.acknowledgements()[1]) <= RANGES_MAX
    assert covered(requests) <= set(answered)


def test_request_ids_start_at_one_and_expire_after_a_fixed_period() -> None:
    requests = RequestIds(lambda size: b"c" * size)
    first, second = requests.new(1000), requests.new(2000)
    assert (first.client, first.sequence, first.not_after_ms) == (b"c" * 16, 1, 1000 + NOT_AFTER_MS)
    assert (second.sequence, second.not_after_ms) == (2, 2000 + NOT_AFTER_MS)


def test_client_stops_tracking_a_request_with_an_unknown_outcome_after_a_timeout() -> None:
    requests = RequestIds(bytes)
    requests.keep_open(1, 100.0)
    requests.expire(100.0 + GIVE_UP_S - 1)
    assert requests.acknowledgements() == (1, ())
    requests.expire(100.0 + GIVE_UP_S)
    assert requests.acknowledgements() == (2, ())
