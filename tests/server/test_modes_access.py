"""Tests roles, token prefixes and audit entries for semaphores, tree locks, conversions, hand-overs and asks."""

import asyncio
import time
from typing import Any
from unittest.mock import AsyncMock

import pytest
from structlog.testing import capture_logs

from lockd.access.admission import Answer, Pending
from lockd.access.idless_calls import generate_request
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.raft.errors import NoLeader
from lockd.serving.caller import Caller
from lockd_client.proto import lockd_pb2 as pb
from tests.server.calls import ask, refused
from tests.server.credentials import bearer
from tests.server.modes import AUTH, LEAD, OPS, TEAM, TTL_MS, events
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.node import Node, StreamClient, running


async def token_of(node: Node, method: str, secret: str, **fields: Any) -> int:
    response = await ask(node, method, secret, **fields)
    assert response.outcome == pb.GRANTED
    return int(response.token)


def caller_of(node: Node, secret: str) -> Caller:
    identity = node.authority.of_secret(secret)
    return Caller("test", None, identity.name, identity.credential)


async def test_tree_locks_lock_conversions_and_semaphore_sizes_are_denied_outside_the_callers_prefixes():
    async with running(auth=AUTH) as node:
        token = await token_of(node, "Lock", TEAM, name="db/team/", mode=pb.EXCLUSIVE_TREE)
        await ask(node, "SetSize", LEAD, name="db/team/gpu", size=2)
        denied: list[tuple[str, str, dict[str, Any]]] = [
            ("Lock", TEAM, {"name": "db/team", "mode": pb.SHARED_TREE}),
            ("Convert", TEAM, {"token": token, "wants": [{"name": "db/", "mode": pb.EXCLUSIVE_TREE}]}),
            ("SetSize", TEAM, {"name": "db/team/gpu", "size": 3}),
            ("SetSize", LEAD, {"name": "db/gpu", "size": 3}),
            ("SetSize", LEAD, {"name": "db/gpu"}),
            ("ListSizes", TEAM, {"prefix": "db/"}),
        ]
        for method, secret, fields in denied:
            assert (await refused(node, method, secret, **fields)).reason == "PERMISSION_DENIED"
        assert [each.size for each in (await ask(node, "ListSizes", TEAM, prefix="db/team/")).sizes] == [2]
        convert = await ask(node, "Convert", LEAD, token=token, wants=[{"name": "db/team/a"}])
        assert convert.outcome == pb.NOT_HELD


async def test_lock_takeover_requires_the_named_successor_with_access_to_all_lock_names():
    async with running(auth=AUTH) as node:
        token = await token_of(node, "Lock", OPS, wants=[{"name": "db/team/a"}, {"name": "db/secret"}])
        ticket = await token_of(node, "TakeOver", OPS, token=token, ttl_ms=TTL_MS, heir="team")
        refusal = await refused(node, "TakeOver", TEAM, token=ticket, ttl_ms=TTL_MS)
        assert refusal.message == f"hold {ticket} is outside the prefixes of team: 'db/team/'"
        ticket = await token_of(node, "Convert", OPS, token=ticket, wants=[{"name": "db/team/a"}])
        stranger = await ask(node, "TakeOver", LEAD, token=ticket, ttl_ms=TTL_MS)
        assert (stranger.outcome, list(stranger.granted), list(stranger.holders)) == (pb.NOT_HELD, [], [])
        await token_of(node, "TakeOver", TEAM, token=ticket, ttl_ms=TTL_MS)
        assert (await ask(node, "Get", TEAM, name="db/team/a")).holders[0].identity == "team"


async def test_lock_takeover_is_authorized_even_if_the_node_has_not_yet_applied_the_handover():
    """The heir's call arrives before this node has applied the entry that made the ticket, as on a follower."""

    async with running(auth=AUTH) as node:
        token = await token_of(node, "Lock", OPS, name="db/team/", mode=pb.EXCLUSIVE_TREE)
        answers: list[Answer] = []
        for secret, number, heir in ((OPS, token, "team"), (TEAM, token + 1, "")):
            caller, call = caller_of(node, secret), node.replica.calls.new_call()
            request = generate_request(call, caller.identity, node.admission.clock_ms)
            command = c.TakeOver(call=call, request=request, token=number, ttl_ms=TTL_MS, heir=heir)
            batch = [Pending(command, 1, caller, time.monotonic())]
            node.admission.submit(batch, node.admission.timeout(), lambda done: answers.append(done[0][1]))
        await async_eventually(lambda: len(answers) == 2)
        assert [answer.token for answer in answers if isinstance(answer, o.Granted)] == [token + 1, token + 2]
        assert (await refused(node, "Ask", TEAM, token=token + 99)).reason == "PERMISSION_DENIED"


async def test_completed_lock_conversion_or_takeover_is_not_undone_if_the_client_abandons_the_call():
    async with running(auth=AUTH) as node:
        token, caller = await token_of(node, "Lock", OPS, name="a", mode=pb.SHARED_TREE), caller_of(node, OPS)
        changes: list[tuple[type[c.Convert | c.TakeOver], dict[str, Any]]] = [
            (c.Convert, {"wants": (c.Want("a", c.Mode.EXCLUSIVE),)}),
            (c.TakeOver, {"ttl_ms": TTL_MS}),
        ]
        for kind, fields in changes:
            call = node.replica.calls.new_call()
            request = generate_request(call, "ops", node.admission.clock_ms)
            pending = Pending(kind(call=call, request=request, token=token, **fields), 1, caller, time.monotonic())
            answered = asyncio.Event()
            node.admission.submit([pending], node.admission.timeout(), lambda _, event=answered: event.set())  # type: ignore[misc]
            await answered.wait()
            node.admission.abandon(pending)
            node.replica.calls.withdrawals.flush()
            await node.replica.calls.pass_barrier(TIMEOUT_S)
            token += 1
            assert (await ask(node, "CheckToken", OPS, name="a", token=token)).is_current


async def test_caller_may_request_release_of_any_lock_that_covers_a_name_in_its_prefixes():
    async with running(auth=AUTH) as node:
        hidden = await token_of(node, "Lock", OPS, name="other")
        assert (await ask(node, "Ask", TEAM, token=hidden)).outcome == pb.NOT_HELD
        assert not (await ask(node, "CheckToken", OPS, name="other", token=hidden)).HasField("asked")
        for wants in ([{"name": "db/team/a"}, {"name": "db/secret"}], [{"name": "db/", "mode": pb.EXCLUSIVE_TREE}]):
            token = await token_of(node, "Lock", OPS, wants=wants)
            assert (await ask(node, "Ask", TEAM, token=token)).asked.by_identity == "team"
            assert (await refused(node, "Unlock", LEAD, token=token, force=True)).reason == "PERMISSION_DENIED"
            await ask(node, "Unlock", OPS, token=token)


@pytest.mark.slow
async def test_lock_on_a_parent_prefix_does_not_leak_names_outside_the_callers_allowed_prefixes():
    async with running(auth=AUTH) as node:
        blocker = await token_of(node, "Lock", OPS, name="db/secret", owner="secret owner")
        watch = StreamClient(node.locks.Watch(pb.WatchRequest(prefix="db/team/"), metadata=bearer(TEAM)))
        await watch.read()

        async def waiting(**fields: Any) -> asyncio.Future[Any]:
            before = len(node.replica.state.waiters)
            call = asyncio.ensure_future(ask(node, "Lock", OPS, wait_ms=-1, **fields))
            await async_eventually(lambda: len(node.replica.state.waiters) > before)
            return call

        async def everything() -> str:
            calls: list[tuple[str, dict[str, Any]]] = [
                ("Lock", {"name": "db/team/a"}),
                ("Lock", {"name": "db/team/", "mode": pb.EXCLUSIVE_TREE}),
                ("Get", {"name": "db/team/a"}),
                ("List", {"prefix": "db/team/", "with_waiters": True}),
                ("List", {"token": blocker + 1}),
                ("Unlock", {"token": blocker + 1}),
                ("ListAwaited", {"prefix": "db/team/"}),
                ("History", {"prefix": "db/team/"}),
            ]
            return "".join([str(await ask(node, method, TEAM, **fields)) for method, fields in calls])

        freezing = await waiting(wants=[{"name": "db/", "mode": pb.EXCLUSIVE_TREE}, {"name": "secret"}], owner="ops")
        seen = await everything()
        await ask(node, "Unlock", OPS, token=blocker)
        freeze = (await freezing).token
        hidden_waiter = await waiting(name="db/secret")
        seen += await everything()
        seen += str(await events(watch, 2))
        assert 'tree: "db/"' in seen
        assert "secret" not in seen
        for secret, is_told in ((OPS, True), (TEAM, False)):
            check = await ask(node, "CheckToken", secret, name="db/team/a", token=freeze)
            assert (check.is_current, check.wanted) == (True, is_told)
        hidden_waiter.cancel()
        watch.call.cancel()


async def test_semaphore_resize_release_request_and_naming_a_lock_successor_are_audited():
    with capture_logs() as lines:
        async with running(auth=AUTH) as node:
            for size in (4, 0):
                await ask(node, "SetSize", LEAD, name="db/team/gpu", size=size)
            token = await token_of(node, "Lock", OPS, name="db/team/a")
            await ask(node, "Ask", TEAM, token=token, reason="deploy")
            ticket = await token_of(node, "TakeOver", OPS, token=token, ttl_ms=TTL_MS, heir="team")
            await token_of(node, "TakeOver", TEAM, token=ticket, ttl_ms=TTL_MS)
    audited = [line for line in lines if "credential" in line]
    expected = [
        {"event": "semaphore size set", "identity": "lead", "name": "db/team/gpu", "size": 4, "previous_size": 0},
        {"event": "semaphore size removed", "identity": "lead", "previous_size": 4},
        {"event": "holder asked", "identity": "team", "token": 1, "reason": "deploy"},
        {"event": "heir named", "identity": "ops", "token": 1, "heir": "team", "ticket": 2},
    ]
    assert [{key: line[key] for key in fields} for line, fields in zip(audited, expected, strict=True)] == expected
    assert {line["outcome"] for line in audited} == {"done"}


async def test_waiter_limit_per_name_applies_to_tree_locks():
    async with running(waiters_per_name_max=1) as node:
        await node.lock("db/a")
        request = pb.LockRequest(name="db/", mode=pb.EXCLUSIVE_TREE, wait_ms=-1)
        async with node.stream(pb.Operation(id=1, lock=request)) as stream:
            assert (await stream.result()).lock.outcome == pb.QUEUED
            await stream.send(pb.Operation(id=2, lock=request))
            assert (await stream.result()).error.message.startswith("waiters_per_name_max")


async def test_node_that_cannot_catch_up_with_a_restricted_callers_token_says_that_it_has_no_leader(monkeypatch):
    async with running(auth=AUTH) as node:
        monkeypatch.setattr(type(node.replica.calls), "pass_barrier", AsyncMock(side_effect=NoLeader("none")))
        assert (await refused(node, "Ask", TEAM, token=99)).reason == "NO_LEADER"
