"""Tests LockService.History: what a caller may read, and how it is paged."""

from typing import Any

import pytest

from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import ADMIN, AUTH, CI, READER, ask
from tests.support.node import Refusal, running


async def test_history_reports_holders_and_how_each_hold_ended():
    async with running() as node:
        first = await node.lock("a", owner="stuck", reason="nightly", lock_delay_ms=1)
        await node.unlock(token=first.token, force=True, reason="hangs", owner="ops")
        second = await node.lock("a", owner="ann", mode=pb.SHARED, wait_ms=60_000)
        answer = await node.call("History", name="a")
        held, broken = answer.entries
        assert (held.token, held.owner, held.mode, held.end, held.ended_ms) == (second.token, "ann", pb.SHARED, 0, 0)
        assert (broken.token, broken.end, broken.why, broken.by) == (first.token, pb.EVENT_BROKEN, "hangs", "ops")
        assert (broken.owner, broken.reason, broken.revision) == ("stuck", "nightly", 2)
        assert 0 < broken.began_unix_ms <= broken.ended_unix_ms <= held.began_unix_ms
        assert (answer.next, answer.complete_since_ms) == ("", 0)
        assert answer.staleness.applied_index


@pytest.mark.slow
async def test_history_pages_return_every_entry_in_order():
    async with running() as node:
        for name in ("a", "b", "a/b", "c"):
            for _ in range(3):
                await node.unlock(token=(await node.lock(name)).token)
        whole = (await node.call("History")).entries
        assert [entry.name for entry in whole] == ["a"] * 3 + ["a/b"] * 3 + ["b"] * 3 + ["c"] * 3
        assert [entry.name for entry in (await node.call("History", prefix="a")).entries] == ["a"] * 3 + ["a/b"] * 3
        found: list[pb.HistoryEntry] = []
        after = ""
        while True:
            page = await node.call("History", after=after, limit=5)
            found += page.entries
            if not (after := page.next):
                break
        assert found == list(whole)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("asked", "message"),
    [
        ({"name": "a", "prefix": "b"}, "name cannot be combined with prefix; give one of them"),
        ({"limit": 1001}, "limit is 1001; it must be 1 to 1000, or 0 for 100"),
        ({"name": "a\n"}, "name has the control character U+000A at position 2"),
        ({"prefix": "a\0"}, "prefix has the control character U+0000 at position 2"),
        ({"name": "x" * 513}, "name has 513 bytes; the limit is 512"),
        *(
            ({"name": "a", "after": after}, "after must be the `next` value of the previous page")
            for after in ("x", "zz/a", "1/b", "-1/a", f"{2**64:x}/a", "/a")
        ),
        ({"after": "1/a\0b"}, "after has the control character U+0000 at position 4"),
    ],
)
async def test_invalid_history_request_is_refused(asked: dict[str, Any], message: str):
    async with running() as node:
        with pytest.raises(Refusal, match="INVALID_ARGUMENT") as refusal:
            await node.call("History", **asked)
        assert refusal.value.message.endswith(message)


async def test_history_shows_only_names_within_the_callers_prefixes():
    async with running(auth=AUTH) as node:
        wants = [pb.Want(name="ci/x"), pb.Want(name="secret")]
        token = (await ask(node, ADMIN, "Lock", wants=wants)).token
        await ask(node, ADMIN, "Unlock", token=token)
        for reader, others in ((READER, ["secret"]), (CI, [])):
            (entry,) = (await ask(node, reader, "History", name="ci/x")).entries
            assert (entry.identity, [want.name for want in entry.others]) == ("ops", others)
        for asked in ({"name": "secret"}, {"prefix": "c"}, {}):
            with pytest.raises(Refusal, match="PERMISSION_DENIED"):
                await ask(node, CI, "History", **asked)
        with pytest.raises(Refusal, match="UNAUTHENTICATED"):
            await ask(node, "w" * 40, "History", name="ci/x")
