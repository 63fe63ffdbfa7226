"""Tests ListAwaited and ListSessions, which give operators an overview."""

import hashlib

import pytest
from msgspec.structs import replace

from lockd.config import Auth, DeclaredToken
from lockd.server.services import overview
from tests.gateway.web import serving
from tests.server.calls import WAIT_MS, waiting
from tests.support.node import Refusal, running


def secret_of(name: str) -> str:
    return name * 40


def token(name: str, *prefixes: str) -> DeclaredToken:
    return DeclaredToken(
        name=name, role="lock", prefixes=prefixes, sha256=hashlib.sha256(secret_of(name).encode()).digest()
    )


@pytest.mark.slow
async def test_contended_locks_are_listed_with_the_longest_wait_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overview, "ROWS_PER_CHUNK", 2)

    async with running() as node:
        for name in ("b", "a", "c", "free"):
            await node.lock(name, owner=f"holder of {name}")
        tasks = [await waiting(node, *each) for each in (("b", 1), ("a", 1), ("b", 2), ("c", 1))]
        found = await node.call("ListAwaited")
        assert [(each.name, each.waiters_count, each.holder.owner) for each in found.locks] == [
            ("b", 2, "holder of b"),
            ("a", 1, "holder of a"),
            ("c", 1, "holder of c"),
        ]
        assert found.next == 0
        first = await node.call("ListAwaited", limit=1)
        second = await node.call("ListAwaited", limit=2, after=first.next)
        assert [each.name for each in (*first.locks, *second.locks)] == ["b", "a", "c"]
        assert [each.name for each in (await node.call("ListAwaited", prefix="a")).locks] == ["a"]
        with pytest.raises(Refusal, match="limit is 1001"):
            await node.call("ListAwaited", limit=1001)
        for task in tasks:
            task.cancel()


async def test_contended_lock_listing_can_be_filtered_to_the_locks_that_one_holder_waits_for() -> None:
    async with running() as node:
        held = await node.lock("report", agent="bob")
        await node.lock("db")
        tasks = [await waiting(node, "db", 1, agent="eve"), await waiting(node, "db", 2, agent="bob")]
        found = await node.call("ListAwaited", token=held.token)
        assert [(each.name, each.waiters_count) for each in found.locks] == [("db", 2)]
        assert not (await node.call("ListAwaited", token=10**6)).locks
        for task in tasks:
            task.cancel()


async def test_sessions_are_listed_in_pages_with_their_hold_counts() -> None:
    async with running() as node:
        ids = [await node.open_session(ttl_ms=WAIT_MS) for _ in range(3)]
        await node.lock("a", session_id=ids[1], agent="x")
        await node.lock("b", ttl_ms=WAIT_MS)
        first = await node.call("ListSessions", limit=2)
        assert [(each.session_id, each.holds) for each in first.sessions] == [(ids[0], 0), (ids[1], 1)]
        second = await node.call("ListSessions", after=first.next)
        assert ([each.session_id for each in second.sessions], second.next) == ([ids[2]], 0)


async def test_lapsed_session_and_its_locks_are_not_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd.machine.apply.expire_due", lambda *_: None)  # It stands for a backlog of expiries.
    async with running() as node:
        lapsed, alive = [(await node.call("OpenSession", ttl_ms=WAIT_MS)).session_id for _ in range(2)]
        token = (await node.call("Lock", name="lapsed", session_id=lapsed)).token
        await node.call("Lock", name="alive", session_id=alive)
        state = node.replica.state
        state.put_lease(replace(state.leases[lapsed], ending=True))
        assert [each.session_id for each in (await node.call("ListSessions")).sessions] == [alive]
        assert [row.name for row in (await node.call("Search")).rows] == ["alive"]
        assert not (await node.call("CheckToken", name="lapsed", token=token)).is_current
        assert token in state.holds


@pytest.mark.slow
async def test_restricted_caller_sees_only_its_own_sessions_and_prefixes() -> None:
    async with serving(auth=Auth(tokens=(token("a", "a/"), token("b", "b/"), token("c")))) as (http, _):
        known = {name: {"Authorization": f"Bearer {secret_of(name)}"} for name in "abc"}
        for name in "ab":
            assert (await http.post("/v1/sessions", json={"ttlMs": WAIT_MS}, headers=known[name])).status_code == 200
        counts = {name: (await http.get("/v1/sessions", headers=known[name])).json()["sessions"] for name in "abc"}
        assert {name: [each["identity"] for each in found] for name, found in counts.items()} == {
            "a": ["a"],
            "b": ["b"],
            "c": ["a", "b"],
        }
        assert (await http.get("/v1/awaited?prefix=a/", headers=known["a"])).status_code == 200
        assert (await http.get("/v1/awaited?prefix=b/", headers=known["a"])).status_code == 403
        assert (await http.get("/v1/awaited", headers=known["a"])).status_code == 403
