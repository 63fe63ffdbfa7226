"""Uses everything that the manual of release 0.21 offers in the Python clients. ../README.md says when it may change.

    python client.py ENDPOINT CACERT TOKEN_FILE

It prints the path of the client's code, and then each public name of the main classes that it has not used.
"""

import asyncio
import contextlib
import inspect
import pickle
import queue
import sys
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import lockd_client
from lockd_client import AsyncLockdClient, EventKind, LockdClient, Mode, Outcome, RequestId, Role, State

WITHIN_S = 60.0

used: set[tuple[str, str]] = set()
"""The class and the name of each attribute that was used."""


class Noting:
    """Wraps one of the client's objects, and records which of its attributes are used."""

    def __init__(self, real: Any) -> None:
        object.__setattr__(self, "_real", real)

    def __getattr__(self, name: str) -> Any:
        used.add((type(self._real).__name__, name))
        return getattr(self._real, name)


async def settled(value: Any) -> Any:
    """Returns the result of a call to either client."""
    return await asyncio.wait_for(value, WITHIN_S) if inspect.isawaitable(value) else value


async def first(feed: Any, count: int) -> list[Any]:
    """Returns the first items of either client's iterator, and closes it."""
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
    """Enters either client's lock."""
    if hasattr(lock, "__aenter__"):
        async with lock as entered:
            yield entered
    else:
        with lock as entered:
            yield entered


@contextlib.contextmanager
def raises(kind: type[Exception]) -> Iterator[list[Any]]:
    """Expects the block to raise this exception, and appends it to the list that it yields."""
    caught: list[Any] = []
    try:
        yield caught
    except kind as error:
        caught.append(error)
    assert caught, f"{kind.__name__} was not raised"


def for_client(client: Any, function: Callable[..., Any]) -> Callable[..., Any]:
    """Returns the function for the blocking client, and a coroutine function that calls it for the asyncio client."""

    async def coroutine(*arguments: Any) -> Any:
        return function(*arguments)

    return coroutine if isinstance(client._real, AsyncLockdClient) else function


async def use(client: Any, prefix: str) -> None:
    """Uses the client on names that begin with the prefix."""
    name, revision = f"{prefix}/x", (await settled(client.status())).revision
    assert client.endpoints

    assert await settled(client.Lock(name)) is True
    assert await settled(client.Lock(name)) is False
    assert await settled(client.IsLocked(name)) is True
    assert await settled(client.Unlock(name)) is True

    await use_single_calls(client, name)
    await use_recent_calls(client, f"{prefix}/recent")
    await use_waiting_breaks(client, f"{prefix}/waited")
    await use_interventions(client, f"{prefix}/held back")
    await use_locks(client, name)
    await use_session(client, name)
    await use_elections(client, f"{prefix}/lead")
    await use_semaphores_and_trees(client, prefix)
    await use_conversions_and_tickets(client, f"{prefix}/passed")
    await use_asks(client, f"{prefix}/asked")
    await use_run_once(client, f"{prefix}/once")
    await use_run_records(client, f"{prefix}/index")
    await use_periodic_jobs(client, f"{prefix}/backup")
    await use_schedules(client, f"{prefix}/export")
    await use_stops(client, f"{prefix}/stopped")
    await use_supervision(client, f"{prefix}/supervised")
    await use_final_failures(client, f"{prefix}/failed")
    await use_decorated_locks(client, f"{prefix}/decorated")
    await use_releases_without_waiting(client, f"{prefix}/quick")
    await use_threads(client, f"{prefix}/thread")
    assert client.cluster_id == (await settled(client.status())).cluster_id
    report = await settled(client.report(prefix, limit=3))
    assert report.totals.holds > 0
    assert report.standby_waits == 0

    events = await first(client.watch(prefix, from_revision=revision + 1), 4)
    assert [event.kind for event in events] == [EventKind.GRANTED, EventKind.RELEASED] * 2
    assert events[0].wants == ((name, Mode.EXCLUSIVE),)

    made = await settled(client.create_token(prefix, Role.LOCK, [prefix]))
    assert made.secret
    assert made.id in [token.id for token in await settled(client.list_tokens())]
    assert await settled(client.revoke_token(made.id)) is True

    bounded = await settled(client.set_quota(prefix=f"{prefix}/", holds=5, waiters=2, runs=9))
    assert (bounded.prefix, bounded.holds.most, bounded.holds.used, bounded.waiters.most) == (f"{prefix}/", 5, 0, 2)
    assert bounded.runs.most == 9
    assert bounded in await settled(client.list_quotas())
    assert await settled(client.remove_quota(prefix=f"{prefix}/")) is True
    await use_cancelled_waits(client, f"{prefix}/last")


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


async def use_recent_calls(client: Any, name: str) -> None:
    assert await settled(client.Lock(name, ttl=30)) is True
    assert name in await settled(client.List())
    assert [each.ttl for each in await settled(client.holders(name))] == [30]
    assert len((await settled(client.get(name, limit=None))).holders) == 1
    with raises(lockd_client.LockTimeout) as caught:
        async with held(client.lock(name, wait=0, independent=True)):
            pass
    assert caught[0].release_failed is False
    assert await settled(client.Unlock(name)) is True


async def use_waiting_breaks(client: Any, name: str) -> None:
    """Breaks the lock of a holder that never stops, so the break lasts until the lease has ended."""
    lock = client.lock(name, 2, auto_renew=False)
    assert await settled(lock.acquire())
    broken = await settled(client.break_hold(lock.token, reason="deploy"))
    assert broken.may_run_for == 0
    assert not await settled(client.is_locked(name))
    with raises(lockd_client.LockLost):
        await settled(lock.release())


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
    assert not isinstance(lock._real, lockd_client.AsyncLock) or not lock.lost.is_set()
    lock.check()
    await settled(lock.release())

    working = Noting(client.lock(name, progress_within=10, independent=True))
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


async def use_semaphores_and_trees(client: Any, prefix: str) -> None:
    name, tree = f"{prefix}/gpu", f"{prefix}/db/"
    assert await settled(client.set_size(name, 3)) is None
    semaphore = client.semaphore(name, 60, take=2, wait=5)
    assert isinstance(semaphore, lockd_client.Lock | lockd_client.AsyncLock)
    async with held(semaphore) as slots:
        assert (Noting(slots).slots, Noting(slots).held_slots) == ((0, 1), {name: (0, 1)})
        assert semaphore.token == slots.token
        assert [(each.size, each.held) for each in await settled(client.list_sizes(name))] == [(3, 2)]
    async with held(client.lock_all([lockd_client.Slots(name), lockd_client.Tree(tree, shared=True)])):
        assert not await settled(client.try_lock(f"{tree}a", ttl=60))
    assert await settled(client.remove_size(name)) == 3

    token = await settled(client.freeze(tree, reason="disk swap", owner="ops"))
    assert [each.tree for each in await settled(client.holders(f"{tree}a"))] == [tree]
    assert (await settled(client.thaw(tree, owner="ops"))).token == token


async def use_conversions_and_tickets(client: Any, name: str) -> None:
    async with held(client.lock(name, timedelta(minutes=1), shared=True)) as entered:
        lock = Noting(entered)
        assert await settled(lock.upgrade()) is True
        await settled(lock.downgrade())
        assert await settled(lock.convert([name, f"{name}/2"])) is True
        with raises(lockd_client.LockLost):  # A hold that is in use is not a ticket.
            await settled(client.take_over(lock.token).acquire())
        ticket = await settled(lock.detach(600))
    assert isinstance(ticket, int)
    async with held(client.take_over(ticket, 60, name=name, owner="worker")) as taken:
        assert taken.names == ((name, False), (f"{name}/2", False))

    answer = await settled(client.try_lock(name, ttl=60, shared=True))
    converted = await settled(client.convert(answer.token, [name]))
    async with held(client.take_over(converted.token)) as taken:
        assert taken.token > converted.token > answer.token


async def use_asks(client: Any, name: str) -> None:
    reasons: queue.Queue[str] = queue.Queue()
    async with held(client.lock(name)) as entered:
        lock = Noting(entered)
        lock.on_wanted(lambda: reasons.put("wanted"))
        lock.on_asked(lambda asked: reasons.put(asked.reason))
        assert [each.token for each in await settled(client.ask(name, reason="deploy", owner="bob"))] == [lock.token]
        assert {await asyncio.to_thread(reasons.get, timeout=WITHIN_S) for _ in range(2)} == {"wanted", "deploy"}
        assert (lock.wanted.is_set(), lock.asked.by) == (True, "bob")
        assert (await settled(client.ask_hold(lock.token, reason="deploy"))).reason == "deploy"


async def use_run_once(client: Any, name: str) -> None:
    once = client.run_once(name, at_least=600)(for_client(client, lambda: "done"))
    assert [await settled(once()), await settled(once())] == ["done", None]
    (holder,) = await settled(client.holders(name))
    assert await settled(client.unlock(holder.token))


async def use_run_records(client: Any, name: str) -> None:
    def build(version: str) -> tuple[str, int]:
        run = Noting(lockd_client.current_run())
        if run.attempt == 1:
            raise OSError(f"no space left for {version}")
        return run.key, run.attempt

    once = client.run_once(name, key=lambda version: version, attempts=3, keep=3_600, wait=5, owner="ann")
    build_once = once(for_client(client, build))
    with raises(OSError):
        await settled(build_once("v1"))
    assert [await settled(build_once("v1")), await settled(build_once("v1"))] == [("v1", 2), None]
    with raises(lockd_client.AlreadyDone) as caught:
        await settled(client.run_lock(name, "v1").acquire())
    done = caught[0].record
    assert (done.key, done.succeeded, done.attempts, done.owner) == ("v1", True, 2, "ann")
    assert (done.began <= done.ended, 0 < done.expires_in <= 3_600) == (True, True)

    lock = client.run_lock(name, "v2", ttl=60)
    assert await settled(lock.acquire())
    assert [(each.key, each.attempt) for each in await settled(client.holders(name))] == [("v2", 1)]
    assert (await settled(client.run_record(name, "v2"))).running
    await settled(lock.release())
    with raises(lockd_client.AttemptsExhausted):
        await settled(client.run_lock(name, "v2", attempts=1).acquire())
    assert await settled(lock.acquire())
    await settled(lock.release(succeeded=True))
    (last,) = (await settled(client.history(name, limit=1))).entries
    assert (last.key, last.attempt, last.succeeded) == ("v2", 2, True)

    assert [each.key for each in await whole(client.runs(name=name))] == ["v2", "v1"]
    assert [each.key for each in (await settled(client.explain(name))).runs] == ["v2", "v1"]
    assert [await settled(client.forget_run(name, "v1")) for _ in range(2)] == [True, False]
    assert await settled(client.run_record(name, "v1")) is None


async def use_periodic_jobs(client: Any, name: str) -> None:
    async with held(client.run_lock(name, every=timedelta(days=7), timezone="UTC")) as lock:
        key = lock.key
    assert key.endswith("/7d")
    (job,) = await settled(client.periodic_jobs(name))
    assert (job.name, job.every, job.overdue, job.last_success.key) == (name, 7 * 86_400, False, key)
    assert job.overdue_at > job.last_attempt.ended
    assert await settled(client.forget_job(name)) is True
    assert await settled(client.periodic_jobs(name)) == ()
    assert [each.key for each in await whole(client.runs(name))] == [key]


async def use_schedules(client: Any, name: str) -> None:
    yearly = client.run_once(name, cron="@yearly", timezone="UTC", overdue_after=timedelta(hours=1))
    once = yearly(for_client(client, lambda: "done"))
    assert [await settled(once()), await settled(once())] == ["done", None]
    (job,) = await settled(client.periodic_jobs(name))
    assert (job.schedule, job.failed, job.overdue_at - job.due_at) == ("@yearly UTC", False, 3_600)
    assert [await settled(client.forget_runs(name)) for _ in range(2)] == [1, 0]
    assert await settled(client.forget_job(name)) is True


async def use_interventions(client: Any, name: str) -> None:
    def run(schedule: str) -> Any:
        return client.run_once(name, cron=schedule, timezone="UTC")(for_client(client, lambda: 1 / 0))()

    with raises(ZeroDivisionError):
        await settled(run("@yearly"))
    answer = await settled(client.cancel_run(name, reason="wrong input", owner="bob"))
    assert (answer.cancelled, answer.record.cancelled.reason) == (True, "wrong input")
    with raises(lockd_client.AttemptsExhausted) as caught:
        await settled(run("@yearly"))
    assert caught[0].record.state == "cancelled"
    revision = (await settled(client.status())).revision
    assert await settled(client.forget_run(name, answer.record.key)) is True
    (undone,) = await first(client.watch(name, from_revision=revision + 1), 1)
    assert undone.kind == EventKind.UNCANCELLED

    job = await settled(client.pause_job(name, timedelta(hours=2), reason="repairs"))
    assert (job.paused, job.state, job.pause.reason) == (True, "paused", "repairs")
    with raises(lockd_client.AttemptsExhausted):
        await settled(run("@yearly"))
    assert [await settled(client.resume_job(name)) for _ in range(2)] == [True, False]
    assert await settled(client.forget_job(name)) is True
    assert await settled(client.pause_job(name, 60, reason="repairs")) is None


async def use_stops(client: Any, name: str) -> None:
    lock = client.lock(name, 60)
    assert await settled(lock.acquire())
    (holder,) = await settled(client.holders(name))
    assert (holder.in_use, holder.stopping) == (True, None)
    broken = await settled(client.break_hold(lock.token, reason="deploy", stop_within=0.1))
    assert (broken.released, broken.confirmed, broken.may_run_for > 0) == (True, False, True)
    with raises(lockd_client.LockLost) as caught:
        await settled(lock.release())
    assert {type(each) for each in (caught[0].broken_by, caught[0].broken_because)} == {str}


async def use_supervision(client: Any, name: str) -> None:
    real = client.run_lock(name, every=timedelta(days=7), timezone="UTC", ttl=60)
    lock = Noting(real)
    async with held(real):
        assert (lock.ttl, lock.record.attempts) == (60, 1)
        assert (lock.time_to_stop(), lock.missed_period) == (None, "")
    assert await settled(client.forget_job(name)) is True

    answer = await settled(client.try_lock(name, ttl=60))
    await settled(client.mark_finished(answer.token))
    assert [each.in_use for each in await settled(client.holders(name))] == [False]
    assert await settled(client.unlock(answer.token))


async def use_final_failures(client: Any, name: str) -> None:
    lock = client.run_lock(name, key="v1", ttl=60)
    assert await settled(lock.acquire())
    assert await settled(client.record_failure(lock.token, "exit_code", 3, final=True)) is True
    await settled(lock.release())
    (record,) = await first(client.runs(name=name), 1)
    assert (record.failure, record.failure_code, record.is_final) == ("exit_code", 3, True)


async def use_decorated_locks(client: Any, name: str) -> None:
    names = client.synchronized(name)(for_client(client, lambda: lockd_client.current_lock().names))
    assert await settled(names()) == ((name, False),)


async def use_releases_without_waiting(client: Any, name: str) -> None:
    lock = client.lock(name, wait=WITHIN_S)
    assert await settled(lock.acquire())
    await settled(lock.release(wait=False))
    async with held(client.lock(name, wait=WITHIN_S, wait_for_release=False)) as second:
        token = second.token
    async with held(lock):
        assert lock.token > token


async def use_cancelled_waits(client: Any, name: str) -> None:
    """Comes last, because the client cannot wait for a lock afterwards."""
    answer = await settled(client.try_lock(name, ttl=60))
    await settled(client.cancel_waits())
    with raises(lockd_client.WaitCancelled):
        await settled(client.lock(name).acquire())
    assert await settled(client.unlock(answer.token))


async def use_threads(client: Any, name: str) -> None:
    if not isinstance(client._real, AsyncLockdClient):
        with client.lock(name) as lock, raises(lockd_client.InvalidArgument):
            Noting(lock).run_in_thread(divmod, 7, 2)
        return
    async with client.lock(name) as lock:
        assert await Noting(lock).run_in_thread(divmod, 7, 2) == (3, 1)
    assert await lockd_client.run_in_thread(int, "11", base=2) == 3


def use_pickles(client: LockdClient) -> None:
    with pickle.loads(pickle.dumps(client.lock("pickled", 60, owner="ann"))):
        assert [each.owner for each in pickle.loads(pickle.dumps(client)).holders("pickled")] == ["ann"]


def unused() -> list[str]:
    """Returns the public names of the main classes that this program has not used."""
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


async def main(endpoint: str, cacert: str, token_file: str) -> None:
    with LockdClient(endpoints=[endpoint], timeout=WITHIN_S, cacert=cacert, token_file=token_file) as client:
        await use(Noting(client), "blocking")
        use_pickles(client)
        Noting(client).close()
    host, _, port = endpoint.rpartition(":")
    async with AsyncLockdClient(host, int(port), cacert=cacert, token_file=token_file) as async_client:
        await use(Noting(async_client), "asyncio")
        await Noting(async_client).close()
    print(lockd_client.__file__, *unused(), sep="\n")  # noqa: T201  # This is the program's output.


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:4]))
