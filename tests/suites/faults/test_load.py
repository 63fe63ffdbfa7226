"""Tests that the load generator can pause its callers, as a trial does while its watchers catch up."""

from tests.support.eventually import eventually
from tests.support.load import Load


def test_paused_caller_starts_no_round_until_it_is_resumed():
    loads: list[Load] = []

    def pause_the_load(tally):
        eventually(lambda: loads)
        loads[0].pause()

    with Load({"caller": pause_the_load}) as load:
        loads.append(load)
        eventually(lambda: load.rounds["caller"] >= 1)
        load.resume()
        eventually(lambda: load.rounds["caller"] >= 2)
    assert load.rounds["caller"] == 2
    assert load.failures == []
