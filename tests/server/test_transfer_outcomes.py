"""Tests how ClusterService.Transfer ends when the transferee is ready, down, lagging or silent."""

import asyncio
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from lockd.server.services import steering
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb
from tests.support.eventually import TIMEOUT_S


class Leader:
    """Stands in for the replica of node 1. `lags` has the connected peers, and `successor` leads after a transfer."""

    me, others = 1, frozenset({2, 3})
    round_s = 0.0

    def __init__(self, lags, successor=1):
        self.log = Mock(last=1000)
        self._lags = lags
        self._successor = successor
        self.leader, self.is_leader, self.reaches_leader = 1, True, True
        self.transferees = []

    def status(self):
        match_indexes = {peer: self.log.last - lag for peer, lag in self._lags.items()}
        return Mock(connected=frozenset(self._lags), match_indexes=match_indexes)

    def transfer_leadership(self, transferees, *, by_operator=False):
        self.transferees.append(transferees)
        self.leader = self._successor
        self.is_leader, self.reaches_leader = self.leader == self.me, self.leader is not None


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch):
    monkeypatch.setattr(steering, "CATCH_UP_S", 0)
    monkeypatch.setattr(steering, "TAKE_OVER_S", 0)


async def request(leader, to):
    return await steering.OperatorService(leader, Mock()).Transfer(pb.TransferRequest(to_node=to), Caller("ann"))


async def test_leadership_transfer_without_a_target_succeeds_if_one_voter_is_caught_up():
    leader = Leader({2: steering.LAG_MAX, 3: steering.LAG_MAX - 1}, successor=3)
    with capture_logs() as log:
        assert (await request(leader, 0)).leader_id == 3
    assert [(line["outcome"], line["leader"]) for line in log if line.get("to") == "any"] == [("done", 3)]


@pytest.mark.parametrize("lags", [{3: 0}, {2: steering.LAG_MAX, 3: 0}], ids=["down", "lagging"])
async def test_leadership_transfer_to_a_node_that_is_down_or_lagging_is_refused(lags):
    leader = Leader(lags)
    with pytest.raises(Refused, match="node 2 is down or lags behind; node 1 remains the leader") as refusal:
        await request(leader, 2)
    assert (refusal.value.reason, leader.transferees) == (Reason.BUSY, [])


@pytest.mark.parametrize("successor", [1, None], ids=["no election", "no winner"])
async def test_leadership_transfer_that_times_out_is_cancelled_and_logged_as_not_done(successor):
    leader = Leader({2: 0}, successor)
    with capture_logs() as log, pytest.raises(Refused, match="node 2 did not take over in time"):
        await request(leader, 2)
    assert leader.transferees == [{2}, set()]
    assert [line["outcome"] for line in log if line["event"] == "leadership transferred"] == ["not done"]


async def test_leadership_transfer_in_a_slow_cluster_gets_more_time():
    leader = Leader({2: 0})
    leader.round_s = TIMEOUT_S
    asyncio.get_running_loop().call_later(0.05, vars(leader).update, {"_successor": 2, "is_leader": False})
    assert (await request(leader, 2)).leader_id == 2


async def test_leadership_transfer_is_aborted_when_its_rpc_is_cancelled(monkeypatch):
    """Otherwise the leader would append no more entries."""
    monkeypatch.setattr(steering, "TAKE_OVER_S", TIMEOUT_S)
    leader = Leader({2: 0})
    call = asyncio.create_task(request(leader, 2))
    await asyncio.sleep(0)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    assert leader.transferees == [{2}, set()]
