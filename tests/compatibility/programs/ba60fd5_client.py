"""A program that uses all that the clients of release ba60fd5 offer. It is not changed to suit a later release.

    python ba60fd5_client.py ENDPOINT CACERT TOKEN_FILE [--all]

--all: also fails if a client has something public that was not used here, for the release's own clients.
"""

import asyncio
import contextlib
import inspect
import sys
from typing import Any

import lockd_client
from lockd_client import AsyncLockdClient, EventKind, LockdClient, Mode, Outcome, RequestId, Role, State

WITHIN_S = 60.0

used: set[tuple[str, str]] = set()
"""Class and attribute."""


class Noting:
    """Stands in for an object of the client's and notes what it is asked for. Iterators are handed on as they are."""

    def __init__(self, real: Any) -> None:
        object.__setattr__(self, "_real", real)

    def __getattr__(self, name: str) -> Any:
        used.add((type(self._real).__name__, name))
        return getattr(self._real, name)


async def settled(value: Any) -> Any:
    """What a blocking client returns, and what an asyncio client's call comes to."""
    return await asyncio.wait_for(value, WITHIN_S) if inspect.isawaitable(value) else value


async def first(feed: Any, count: int) -> list[Any]:
    """Of either client's iterators, which are closed then."""
    if hasattr(feed, "__anext__"):
        found = [await asyncio.wait_for(anext(feed), WITHIN_S) for _ in range(count)]
        await feed.aclose()
    else:
        found = [next(feed) for _ in range(count)]
        feed.close()
    return found


async def whole(listing: Any) -> list[Any]:
    return [each async for each in listing] if hasattr(listing, "__anext__") else list(listing)


@contextlib.asynccontextmanager
async def held(lock: Any) -> Any:
    """Either client's `with`."""
    if hasattr(lock, "__aenter__"):
        async with lock as entered:
            yield entered
    else:
        with lock as entered:
            yield entered


async def use(client: Any, prefix: str) -> None:
    """prefix: of all names."""
    name, revision = f"{prefix}/x", (await settled(client.status())).revision
    assert client.endpoints

    assert await settled(client.Lock(name)) is True
    assert await settled(client.Lock(name)) is False
    assert await settled(client.IsLocked(name)) is True
    assert await settled(client.Unlock(name)) is True

    await use_single_calls(client, name)
    await use_locks(client, name)
    await use_session(client, name)
    await use_elections(client, f"{prefix}/lead")

    events = await first(client.watch(prefix, from_revision=revision + 1), 4)
    assert [event.kind for event in events] == [EventKind.GRANTED, EventKind.RELEASED] * 2
    assert events[0].wants == ((name, Mode.EXCLUSIVE),)

    made = await settled(client.create_token(prefix, Role.LOCK, [prefix]))
    assert made.secret
    assert made.id in [token.id for token in await settled(client.list_tokens())]
    assert await settled(client.revoke_token(made.id)) is True


async def use_single_calls(client: Any, name: str) -> None:
    until = (await settled(client.status(client.endpoints[0]))).clock_ms + 60_000
    request = RequestId(id=name.encode(), not_after_ms=until)
    answer = await settled(
        client.try_lock(
            name, ttl=30, shared=True, owner="ann", reason="r", metadata={"k": "v"}, lock_delay=1, request=request
        )
    )
    assert answer.acquired
    assert (answer.outcome, answer.remaining() > 0) == (Outcome.GRANTED, True)
    (holder,) = await settled(client.holders(name))
    assert (holder.token, holder.owner, holder.reason, holder.metadata) == (answer.token, "ann", "r", {"k": "v"})
    assert (holder.mode, holder.lease_remaining > 0, holder.ttl) == (Mode.SHARED, True, 30)
    assert await settled(client.is_locked(name))
    assert (await settled(client.renew(answer.token, 40))).renewed
    assert (await settled(client.get(name, limit=1))).holders_count == 1
    assert (await settled(client.explain(name))).lock.holders[0].token == answer.token
    assert await settled(client.check_token(name, answer.token))
    assert [each.name for each in await whole(client.list(name, "ann", mode=Mode.SHARED))] == [name]
    assert await whole(client.waiters(name)) == []
    refused = await settled(client.try_lock(name, ttl=0))
    assert (bool(refused), refused.outcome, refused.holders[0].owner) == (False, Outcome.HELD_BY_OTHER, "ann")
    assert await settled(client.unlock(answer.token, name=name))
    assert not await settled(client.unlock(answer.token))

    broken = await settled(client.try_lock(f"{name}/broken", ttl=0))
    assert (await settled(client.break_hold(broken.token, reason="why", owner="who"))).released
    (last,) = (await settled(client.history(name, limit=1))).entries
    assert (last.name, last.owner, last.reason, last.end) == (name, "ann", "r", EventKind.RELEASED)
    assert (await settled(client.change_member(9, lets_in=False))).refused
    cancelled = RequestId(id=b"cancelled " + name.encode(), not_after_ms=until)
    await settled(client.cancel(cancelled))


async def use_locks(client: Any, name: str) -> None:
    lost: list[str] = []
    options: dict[str, Any] = {"owner": "ann", "reason": "r", "metadata": {"k": "v"}, "lock_delay": 1}
    lock = Noting(client.lock(name, 20, shared=False, wait=5, auto_renew=True, **options))
    lock.on_lost(lambda: lost.append("lost"))
    lock.on_state(lambda state: lost.append(state))
    assert await settled(lock.acquire(blocking=False)) is True
    assert (lock.owned, lock.token > 0, lock.names) == (True, True, ((name, False),))
    assert (lock.remaining() > 0, lock.state) == (True, State.CONNECTED)
    assert await settled(lock.locked())
    assert lock.agent
    lock.check()
    await settled(lock.release())

    working = Noting(client.lock(name, progress_within=10))
    assert await settled(working.acquire(timeout=5))
    working.progress()
    await settled(working.release())

    async with held(client.lock(name, reentrant=True)), held(client.lock(name, reentrant=True)) as inner:
        assert inner.owned
    names = [name, (f"{name}/2", True)]
    async with held(client.lock_all(names, 20, wait=5, auto_renew=False, **options)) as several:
        assert several.names == ((name, False), (f"{name}/2", True))

    if inspect.iscoroutinefunction(type(client._real).Lock):

        @client.synchronized(name, 20, wait=5)
        async def work(number: int) -> int:
            return number + 1
    else:

        @client.synchronized(name, 20, wait=5)
        def work(number: int) -> int:
            return number + 1

    assert await settled(work(1)) == 2
    assert not [each for each in lost if each != State.CONNECTED]


async def use_session(client: Any, name: str) -> None:
    session = await settled(client.open_session(20, owner="ann"))
    noting = Noting(session)
    noting.on_lost(lambda: None)
    noting.on_state(lambda state: None)
    assert (noting.id > 0, noting.remaining() > 0, noting.state) == (True, True, State.CONNECTED)
    async with held(client.lock(name, session=session)):
        (holder,) = await settled(client.holders(name))
        assert holder.session_id == noting.id
    await settled(noting.close())


async def use_elections(client: Any, name: str) -> None:
    assert await settled(client.leader(name)) is None
    async with held(client.elect(name, "10.0.0.1", 20, wait=5)) as won:
        leader = await settled(client.leader(name))
        assert (leader.value, leader.token) == ("10.0.0.1", won.token)
        assert [each.value for each in await first(client.observe(name), 1)] == ["10.0.0.1"]


def unused() -> list[str]:
    """What these classes offer and nobody asked for here."""
    classes = (
        lockd_client.LockdClient,
        lockd_client.AsyncLockdClient,
        lockd_client.Lock,
        lockd_client.AsyncLock,
        lockd_client.Session,
        lockd_client.AsyncSession,
    )
    offered = {(each.__name__, name) for each in classes for name in dir(each) if not name.startswith("_")}
    return sorted(".".join(pair) for pair in offered - used)


async def main(endpoint: str, cacert: str, token_file: str, *options: str) -> None:
    with LockdClient(endpoints=[endpoint], timeout=WITHIN_S, cacert=cacert, token_file=token_file) as client:
        await use(Noting(client), "blocking")
        Noting(client).close()
    host, _, port = endpoint.rpartition(":")
    async with AsyncLockdClient(host, int(port), cacert=cacert, token_file=token_file) as async_client:
        await use(Noting(async_client), "asyncio")
        await Noting(async_client).close()
    if options == ("--all",):
        assert unused() == []
    print("all of it works, with", lockd_client.__file__)  # noqa: T201  # it is a program


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
