"""Checks in the simulator that no hold loses its lock delay to an outage that is just longer than its TTL."""

import pytest

from lockd.machine.versions import LATE_RELEASES
from lockd_client.proto import lockd_pb2 as pb
from tests.simulation.outages import KINDS, Contender, OutageSimulation
from tests.simulation.run import run_simulation

pytestmark = pytest.mark.slow

RESTART = 1
"""With this seed, the outage is a restart of all nodes."""


@pytest.mark.parametrize("seed", range(3))
def test_every_kind_of_hold_gets_its_lock_delay_after_an_outage(seed: int):
    result = run_simulation(OutageSimulation, seed, 3)
    assert not result.failure
    assert result.counts["delays kept"] == 2 * len(KINDS) - 1


def test_simulator_detects_a_client_that_closes_its_lost_session(monkeypatch: pytest.MonkeyPatch):
    async def close_session(self: Contender, session: int, _token: int, _count: int) -> None:
        if session:
            await self._ask("CloseSession", pb.CloseSessionRequest(session_id=session))

    monkeypatch.setattr(Contender, "_after_loss", close_session)
    assert "within its lock delay" in run_simulation(OutageSimulation, RESTART, 3).failure


def test_simulator_detects_a_late_release_that_counts_as_a_normal_one():
    assert "within its lock delay" in run_simulation(OutageSimulation, RESTART, 3, LATE_RELEASES - 1).failure
