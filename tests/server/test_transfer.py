"""Tests ClusterService.Transfer: who may call it, and which transfers are refused."""

import pytest

from lockd.machine.members import Configuration
from tests.server.credentials import ADMIN, AUTH, CI, ask
from tests.support.node import Refusal, running


async def test_leadership_transfer_requires_an_admin():
    async with running(auth=AUTH) as node:
        with pytest.raises(Refusal) as refusal:
            await ask(node, CI, "Transfer")
        assert refusal.value.reason == "PERMISSION_DENIED"
        assert (await ask(node, ADMIN, "Transfer", to_node=1)).leader_id == 1


async def test_leadership_transfer_without_another_voter_is_refused():
    async with running(auth=AUTH) as node:
        with pytest.raises(Refusal, match="is not a member; the voters are 1") as refusal:
            await ask(node, ADMIN, "Transfer", to_node=7)
        assert refusal.value.reason == "INVALID_ARGUMENT"
        with pytest.raises(Refusal, match="remains the leader") as refusal:
            await ask(node, ADMIN, "Transfer")
        assert refusal.value.reason == "BUSY"
        assert (await ask(node, CI, "Lock", name="ci/still")).acquired


async def test_leadership_transfer_to_a_learner_is_refused():
    async with running(auth=AUTH) as node:
        members = node.replica._members
        members.config = Configuration(voters={1: 1}, learners={2: 2})
        with pytest.raises(Refusal, match="2 is a learner; the voters are 1") as refusal:
            await ask(node, ADMIN, "Transfer", to_node=2)
        assert refusal.value.reason == "INVALID_ARGUMENT"


async def test_leadership_transfer_is_refused_by_a_node_that_is_not_the_leader():
    async with running(auth=AUTH, leads=False) as node:
        with pytest.raises(Refusal, match="is not the leader") as refusal:
            await ask(node, ADMIN, "Transfer", to_node=2)
        assert refusal.value.reason == "NO_LEADER"
