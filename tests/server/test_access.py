"""Tests access tokens over gRPC: which calls each token may make, and what happens when it is revoked."""

import asyncio
from functools import partial
from typing import Any

import grpc
import pytest

from lockd.config import Auth, CertificateGrant, DeclaredToken
from lockd.serving.caller import Caller
from lockd.serving.errors import Refused
from lockd.serving.identity import Certificate
from lockd_client.proto import lockapi_pb2
from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import ADMIN, AUTH, CI, READER, ask, bearer, create, hashed
from tests.support.eventually import async_eventually
from tests.support.node import Node, Refusal, StreamClient, running


@pytest.mark.slow
async def test_unknown_access_token_gets_a_no_leader_error_on_a_leaderless_node():
    async with running(auth=AUTH, leads=False) as node:
        with pytest.raises(Refusal) as refusal:
            await ask(node, "w" * 40, "Status")
        assert (refusal.value.code.name, refusal.value.reason) == ("UNAVAILABLE", "NO_LEADER")
        assert await ask(node, READER, "Status"), "one that its file declares is known"


async def refused(node: Node, secret: str, method: str, **fields: Any) -> str:
    with pytest.raises(Refusal) as refusal:
        await ask(node, secret, method, **fields)
    assert refusal.value.code.name == refusal.value.reason
    return refusal.value.reason


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "metadata",
    [
        (),
        (("authorization", "Bearer"),),
        (("authorization", "Bearer "),),
        (("authorization", ADMIN),),
        (("authorization", f"Basic {ADMIN}"),),
        bearer("wrong"),
        bearer(ADMIN[:-1]),
        bearer(ADMIN) + bearer(CI),
    ],
)
async def test_calls_without_a_valid_token_are_unauthenticated(metadata):
    async with running(auth=AUTH) as node:
        calls: list[Any] = [
            node.locks.Lock(pb.LockRequest(name="a"), metadata=metadata),
            node.locks.IsLocked(pb.IsLockedRequest(name="a", consistency=pb.STALE), metadata=metadata),
            node.cluster.Status(pb.StatusRequest(), metadata=metadata),
            node.lockapi.Lock(lockapi_pb2.LockName(name="a"), metadata=metadata),
            node.locks.Lock(pb.LockRequest(name="\0"), metadata=metadata),
        ]
        for call in calls:
            assert await call.code() is grpc.StatusCode.UNAUTHENTICATED
            assert ADMIN not in (await call.details())
        for call in (node.locks.Stream(metadata=metadata), node.locks.Watch(pb.WatchRequest(), metadata=metadata)):
            assert await call.code() is grpc.StatusCode.UNAUTHENTICATED
        assert not node.replica.state.holds


async def test_node_certificate_is_refused_as_a_client_certificate():
    auth = Auth(certificates=(CertificateGrant(name="host1", role="admin"),))
    async with running(auth=auth) as node:
        assert (await node.authentication.identity([], Certificate("host1"))).name == "host1"
        with pytest.raises(Refused, match="a node's certificate cannot be used"):
            await node.authentication.identity([], Certificate("host1", frozenset({"127.0.0.1"})))


async def test_calls_outside_role_or_prefixes_are_denied():
    async with running(auth=AUTH) as node:
        assert (await ask(node, CI, "Lock", name="ci/a", wait_ms=0)).acquired
        assert await refused(node, CI, "Lock", name="db/a") == "PERMISSION_DENIED"
        assert await refused(node, CI, "Get", name="db/a", consistency=pb.STALE) == "PERMISSION_DENIED"
        assert await refused(node, CI, "List") == "PERMISSION_DENIED"
        assert await refused(node, READER, "Lock", name="ci/b") == "PERMISSION_DENIED"
        assert await refused(node, CI, "CreateToken", name="x", role=pb.ADMIN) == "PERMISSION_DENIED"
        held = await ask(node, READER, "List")
        assert [(holder.name, holder.identity) for holder in held.holders] == [("ci/a", "ci")]
        status = await ask(node, READER, "Status")
        assert status.refused == {"PERMISSION_DENIED": 5}


async def test_name_that_only_contains_an_allowed_prefix_is_denied():
    async with running(auth=AUTH) as node:
        assert await refused(node, CI, "Lock", name="db/ci/a") == "PERMISSION_DENIED"


async def test_stale_list_by_fencing_token_hides_locks_outside_the_callers_prefixes():
    async with running(auth=AUTH) as node:
        held = await ask(node, ADMIN, "Lock", wants=[pb.Want(name="db/secret"), pb.Want(name="ci/a")])
        page = await ask(node, CI, "List", token=held.token, consistency=pb.STALE)
        assert [holder.name for holder in page.holders] == ["ci/a"]


async def test_leader_refuses_a_command_whose_access_token_is_revoked_just_after_its_admission(monkeypatch):
    def admit_and_revoke(_credential, command):
        node.authority.declare(Auth())
        return command

    async with running(auth=AUTH) as node:
        monkeypatch.setattr(node.authority, "authorize", admit_and_revoke)
        assert await refused(node, CI, "Lock", name="ci/a") == "UNAUTHENTICATED"
        assert not node.replica.state.holds


async def test_status_reports_the_callers_identity_and_prefixes():
    async with running(auth=AUTH) as node:
        bound, free = await ask(node, CI, "Status"), await ask(node, READER, "Status")
        assert (bound.identity, list(bound.prefixes)) == ("ci", ["ci/"])
        assert (free.identity, list(free.prefixes)) == ("dashboard", [])


async def test_status_hides_totals_from_prefix_restricted_tokens():
    async with running(auth=AUTH) as node:
        await ask(node, ADMIN, "Lock", name="a")
        await ask(node, ADMIN, "OpenSession", ttl_ms=60_000)
        assert await refused(node, CI, "Get", name="a") == "PERMISSION_DENIED"
        totals = ("held_locks", "sessions", "request_records", "state_bytes", "refused")
        bound, free = await ask(node, CI, "Status"), await ask(node, READER, "Status")
        assert all(getattr(free, name) for name in totals)
        assert not any(getattr(bound, name) for name in (*totals, "waiters"))
        assert (bound.node_id, bound.term) == (free.node_id, free.term)


def waits(node: Node, count: int) -> bool:
    return len(node.replica.state.waiters) == count


async def test_paging_through_contended_locks_does_not_reveal_locks_outside_the_callers_prefixes():
    async with running(auth=AUTH) as node:
        names = ("ci/a", "db/a", "db/b", "ci/b")
        session = (await ask(node, ADMIN, "OpenSession", ttl_ms=60_000)).session_id
        waiting = []
        for count, name in enumerate(names, 1):
            await ask(node, ADMIN, "Lock", name=name)
            waiting.append(asyncio.ensure_future(ask(node, ADMIN, "Lock", name=name, wait_ms=-1, session_id=session)))
            await async_eventually(partial(waits, node, count))
        first = await ask(node, CI, "ListAwaited", prefix="ci/", limit=1)
        assert ([lock.name for lock in first.locks], first.next) == (["ci/a"], 1)
        second = await ask(node, CI, "ListAwaited", prefix="ci/", limit=1, after=first.next)
        assert ([lock.name for lock in second.locks], second.next) == (["ci/b"], 0)
        await ask(node, ADMIN, "CloseSession", session_id=session)
        await asyncio.gather(*waiting, return_exceptions=True)


async def test_lock_of_another_identity_can_be_released_only_by_force():
    async with running(auth=AUTH) as node:
        token = (await ask(node, CI, "Lock", name="ci/a", ttl_ms=120_000)).token
        assert (await ask(node, ADMIN, "Unlock", token=token)).outcome == pb.NOT_HELD
        assert (await ask(node, ADMIN, "Renew", token=token, ttl_ms=60_000)).outcome == pb.NOT_HELD
        assert await refused(node, CI, "Unlock", token=token, force=True) == "PERMISSION_DENIED"
        watch = StreamClient(node.locks.Watch(pb.WatchRequest(), metadata=bearer(READER)))
        await watch.read()
        assert (await ask(node, ADMIN, "Unlock", token=token, force=True, reason="stuck", owner="ann@desk")).released
        (event,) = (await watch.read()).events
        assert (event.kind, event.token, event.reason) == (pb.EVENT_BROKEN, token, "stuck")
        assert (event.by, event.by_identity) == ("ann@desk", "ops")
        assert event.by_credential.startswith("file:")
        watch.call.cancel()


async def test_another_identity_cannot_renew_or_close_a_session():
    async with running(auth=AUTH) as node:
        session = (await ask(node, CI, "OpenSession", ttl_ms=120_000)).session_id
        with pytest.raises(Refusal, match="SESSION_ENDED"):
            await ask(node, ADMIN, "KeepAlive", session_id=session)
        with pytest.raises(Refusal, match="PERMISSION_DENIED.*belongs to another identity"):
            await ask(node, ADMIN, "CloseSession", session_id=session)
        assert (await ask(node, CI, "KeepAlive", session_id=session)).lease_remaining_ms > 0


async def test_watch_events_omit_lock_names_outside_the_callers_allowed_prefixes():
    async with running(auth=AUTH) as node:
        watch = StreamClient(node.locks.Watch(pb.WatchRequest(prefix="ci/"), metadata=bearer(CI)))
        await watch.read()
        await ask(node, ADMIN, "Lock", wants=[pb.Want(name="db/secret"), pb.Want(name="ci/a")])
        (event,) = (await watch.read()).events
        assert [want.name for want in event.wants] == ["ci/a"]
        watch.call.cancel()
        outside = node.locks.Watch(pb.WatchRequest(prefix="c"), metadata=bearer(CI))
        assert await outside.code() is grpc.StatusCode.PERMISSION_DENIED


async def test_unlock_response_shows_no_holder_outside_the_callers_prefixes():
    """Fencing tokens are sequential, so a caller could guess another's token to find out which locks it holds."""

    async with running(auth=AUTH) as node:
        secret = (await ask(node, ADMIN, "Lock", name="db/secret", owner="ann", reason="payroll")).token
        plain = (await ask(node, ADMIN, "Lock", name="ci/a")).token
        for request in (
            None,
            pb.RequestId(id=b"once", not_after_ms=1_000_000),
            pb.RequestId(id=b"once", not_after_ms=1_000_000),
        ):
            answer = await ask(node, CI, "Unlock", token=secret, request=request)
            assert (answer.outcome, list(answer.holders)) == (pb.NOT_HELD, [])
        assert [holder.name for holder in (await ask(node, CI, "Unlock", token=plain)).holders] == ["ci/a"]
        assert [holder.name for holder in (await ask(node, ADMIN, "Unlock", token=99, name="db/secret")).holders]


async def test_deadlock_cycle_hides_waits_outside_the_callers_prefixes():
    async with running(auth=AUTH) as node:
        ours = (await ask(node, CI, "OpenSession", ttl_ms=120_000)).session_id
        theirs = (await ask(node, ADMIN, "OpenSession", ttl_ms=120_000)).session_id
        mine: dict[str, Any] = {"session_id": ours, "agent": "ci-1", "wait_ms": -1}
        ops: dict[str, Any] = {"session_id": theirs, "wait_ms": -1}
        await ask(node, CI, "Lock", name="ci/a", **mine)
        await ask(node, ADMIN, "Lock", name="ci/b", agent="one", **ops)
        await ask(node, ADMIN, "Lock", name="db/c", agent="two", **ops)
        waits = [
            asyncio.ensure_future(ask(node, ADMIN, "Lock", name="db/c", agent="one", **ops)),
            asyncio.ensure_future(ask(node, ADMIN, "Lock", name="ci/a", agent="two", **ops)),
        ]
        await async_eventually(lambda: len(node.replica.state.waiters) == 2)
        cycle = (await ask(node, CI, "Lock", name="ci/b", **mine)).cycle
        assert [(link.agent, link.name) for link in cycle] == [("ci-1", "ci/b"), ("", ""), ("two", "ci/a")]
        for wait in waits:
            wait.cancel()


# -- tokens of the log


async def test_access_token_can_be_created_used_listed_and_revoked():
    async with running(auth=AUTH) as node:
        id = await create(node, "n" * 40, prefixes=("new/",))
        assert (await ask(node, "n" * 40, "Lock", name="new/a")).acquired
        (shown,) = (await ask(node, ADMIN, "ListTokens")).tokens
        assert (shown.token_id, shown.name, shown.role, list(shown.prefixes)) == (id, "new", pb.LOCK, ["new/"])
        assert shown.created_by == "ops"
        assert (await ask(node, ADMIN, "RevokeToken", token_id=id)).revoked
        assert await refused(node, "n" * 40, "IsLocked", name="new/a") == "UNAUTHENTICATED"
        assert not (await ask(node, ADMIN, "RevokeToken", token_id=id)).revoked
        assert (await ask(node, ADMIN, "IsLocked", name="new/a")).is_locked, "what was done with it stays"


async def test_restricted_admin_breaks_by_fencing_token_only_within_its_prefixes():
    async with running(auth=AUTH) as node:
        await create(node, "n" * 40, role=pb.ADMIN, prefixes=("a/",))
        within = (await ask(node, ADMIN, "Lock", name="a/x")).token
        outside = (await ask(node, ADMIN, "Lock", name="b/x")).token
        both = (await ask(node, ADMIN, "Lock", wants=[pb.Want(name="a/y"), pb.Want(name="b/y")])).token
        assert (await ask(node, "n" * 40, "Unlock", token=within, force=True)).released
        for name in ("", "a/x"):
            assert await refused(node, "n" * 40, "Unlock", token=both, name=name, force=True) == "PERMISSION_DENIED"
            theirs, gone = [
                await ask(node, "n" * 40, "Unlock", token=token, name=name, force=True) for token in (outside, within)
            ]
            assert (theirs.released, theirs.outcome, list(theirs.holders)) == (False, gone.outcome, [])
        assert (await ask(node, ADMIN, "IsLocked", name="b/x")).is_locked


async def test_prefix_restricted_admin_cannot_create_access_tokens():
    async with running(auth=AUTH) as node:
        await create(node, "n" * 40, role=pb.ADMIN, prefixes=("a/",))
        fields = {"name": "more", "role": pb.ADMIN, "secret_sha256": hashed("m" * 40)}
        assert await refused(node, "n" * 40, "CreateToken", **fields) == "PERMISSION_DENIED"


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"name": ""}, "name is not a valid identity"),
        ({"name": "a b"}, "name is not a valid identity"),
        ({"role": 0}, "role is 0; it must be 1"),
        ({"role": 9}, "role is 9; it must be 1"),
        ({"prefixes": [""]}, r"prefixes\[0\] is empty"),
        ({"prefixes": ["a\n"]}, r"prefixes\[0\] has the control character"),
        ({"prefixes": ["a"] * 65}, "prefixes has 65; the limit is 64"),
        ({"secret_sha256": b"short"}, "secret_sha256 has 5 bytes; a SHA-256 has 32"),
    ],
)
async def test_create_token_error_names_the_invalid_field(fields, said):
    async with running(auth=AUTH) as node:
        good: dict[str, Any] = {"name": "new", "role": pb.READ, "secret_sha256": hashed("n" * 40)}
        with pytest.raises(Refusal, match=f"INVALID_ARGUMENT: {said}"):
            await ask(node, ADMIN, "CreateToken", **{**good, **fields})


async def test_creating_an_access_token_fails_for_a_reused_secret_or_at_the_token_limit():
    async with running(auth=AUTH, tokens_max=2) as node:
        await create(node, "n" * 40)
        with pytest.raises(Refusal, match="SECRET_IN_USE"):
            await create(node, "n" * 40, name="other")
        await create(node, "m" * 40)
        with pytest.raises(Refusal, match="LIMIT_REACHED: tokens_max: 2 of 2"):
            await create(node, "k" * 40)


async def test_revoking_an_access_token_ends_its_request_and_watch_streams(monkeypatch):
    """The daemon checks for revoked tokens regularly. This test turns that off, and triggers the check itself."""
    monkeypatch.setattr("lockd.daemon.node.Node._end_revoked_streams", lambda _self: None)
    async with running(auth=AUTH) as node:
        id = await create(node, "n" * 40)
        await ask(node, ADMIN, "Lock", name="a")
        stream = StreamClient(node.locks.Stream(metadata=bearer("n" * 40)))
        waits = pb.Operation(id=1, lock=pb.LockRequest(name="a", wait_ms=-1))
        await stream.send(waits)
        assert (await stream.result()).lock.outcome == pb.QUEUED
        watch = StreamClient(node.locks.Watch(pb.WatchRequest(), metadata=bearer("n" * 40)))
        await watch.read()
        other = StreamClient(node.locks.Stream(metadata=bearer(READER)))
        await other.send(pb.Operation(id=1, status=pb.StatusRequest()))
        await other.result()
        await ask(node, ADMIN, "RevokeToken", token_id=id)
        await stream.send(pb.Operation(id=2, is_locked=pb.IsLockedRequest(name="a")))
        assert (await stream.result()).error.reason == "UNAUTHENTICATED", "it is refused even before the check"
        node.streams.end_revoked()
        node.watches.end_revoked()
        for talk in (stream, watch):
            with pytest.raises(Refusal, match="UNAUTHENTICATED"):
                await talk.read()
        await other.send(pb.Operation(id=2, status=pb.StatusRequest()))
        assert (await other.result()).status.node_id == 1, "others go on"
        other.call.cancel()
        await async_eventually(lambda: not node.replica.state.waiters)


async def test_revoking_an_access_token_cancels_its_waits_even_if_the_client_is_not_reading():
    """The stream cannot end until the client reads, but its requests stop waiting at once."""

    async with running(auth=AUTH) as node:
        id = await create(node, "n" * 40)
        caller = Caller("peer", None, "new", f"token:{id}")
        is_stuck = asyncio.Event()
        requests: asyncio.Queue[pb.StreamRequest] = asyncio.Queue()

        async def send(data: bytes) -> None:
            is_stuck.set()
            await asyncio.Event().wait()

        held = (await ask(node, ADMIN, "Lock", name="a")).token
        stream = asyncio.ensure_future(node.streams.Stream(requests.get, caller, send))
        requests.put_nowait(pb.StreamRequest(operations=[pb.Operation(id=1, status=pb.StatusRequest())]))
        await is_stuck.wait()
        lock = pb.LockRequest(name="a", wait_ms=-1)
        requests.put_nowait(pb.StreamRequest(operations=[pb.Operation(id=2, lock=lock)]))
        await async_eventually(lambda: node.replica.state.waiters)
        await ask(node, ADMIN, "RevokeToken", token_id=id)
        node.streams.end_revoked()
        await async_eventually(lambda: not node.replica.state.waiters)
        assert not node.admission.caller_limits.waiting
        await async_eventually(lambda: not node.unsent._bytes)
        assert not stream.done()
        stream.cancel()
        assert (await ask(node, ADMIN, "Unlock", token=held)).released
        assert not node.replica.state.holds


async def test_watch_stream_ends_when_its_access_token_no_longer_covers_the_prefix():
    """Reloading cluster.yml can change the prefixes, and further events would then reveal names that are now hidden."""

    async with running(auth=AUTH) as node:
        watch = StreamClient(node.locks.Watch(pb.WatchRequest(prefix="ci/"), metadata=bearer(CI)))
        other = StreamClient(node.locks.Watch(pb.WatchRequest(prefix="ci/new/"), metadata=bearer(CI)))
        await watch.read()
        await other.read()
        bound = DeclaredToken(name="ci", role="lock", prefixes=("ci/new/",), sha256=hashed(CI))
        node.authority.declare(Auth(tokens=(AUTH.tokens[0], bound)))
        node.watches.end_revoked()
        await ask(node, ADMIN, "Lock", name="ci/new/a")
        with pytest.raises(Refusal, match="PERMISSION_DENIED"):
            await watch.read()
        assert (await other.read()).events, "what is still within them goes on"
        other.call.cancel()


async def at_once() -> None:
    pass


async def test_node_that_asks_its_clients_to_reconnect_keeps_their_lock_requests_queued():
    async with running(auth=AUTH) as node:
        await ask(node, ADMIN, "Lock", name="a")
        stream = StreamClient(node.locks.Stream(metadata=bearer(ADMIN)))
        request = pb.RequestId(id=b"1", not_after_ms=240_000)
        await stream.send(pb.Operation(id=1, lock=pb.LockRequest(name="a", wait_ms=-1, request=request)))
        assert (await stream.result()).lock.outcome == pb.QUEUED
        watch = StreamClient(node.locks.Watch(pb.WatchRequest(), metadata=bearer(ADMIN)))
        await watch.read()
        await node.streams.ask_to_reconnect(at_once)
        await node.watches.ask_to_reconnect(at_once)
        for talk in (stream, watch):
            with pytest.raises(Refusal, match="RECONNECT"):
                await talk.read()
        assert node.replica.state.waiters, "its client has time to come back for its place"


async def test_oversized_request_error_names_the_limit():
    async with running(auth=AUTH, message_bytes=16 * 1024) as node:
        with pytest.raises(Refusal, match=r"INVALID_ARGUMENT: message_bytes: the request has \d+ bytes"):
            await ask(node, ADMIN, "Lock", name="a" * 20_000)
        assert node.refusals.counts["message_bytes"] == 1


async def test_caller_with_too_many_unread_responses_is_throttled():
    """Unread responses take up memory on the node."""

    async with running(auth=AUTH, unsent_bytes_max=2**20) as node:
        node.unsent.add("ci", 2**20 + 1)
        with pytest.raises(Refusal, match="LIMIT_REACHED: unsent_bytes_max: 1048577 bytes"):
            await ask(node, CI, "Get", name="ci/a")
        assert (await ask(node, READER, "Get", name="a")).clock_ms >= 0, "others are answered"
        stream = StreamClient(node.locks.Stream(metadata=bearer(CI)))
        await stream.send(pb.Operation(id=1, is_locked=pb.IsLockedRequest(name="ci/a")))
        reading = asyncio.ensure_future(stream.result())
        assert (await ask(node, READER, "Get", name="a")).clock_ms >= 0
        assert not reading.done()
        node.unsent.drop("ci", 2**20 + 1)
        assert (await reading).is_locked.clock_ms >= 0
        stream.call.cancel()
        await async_eventually(lambda: not node.unsent._bytes)
