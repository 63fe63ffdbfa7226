"""A workload in which every kind of client keeps a lock for as long as it can, while a rival waits for that lock."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple

from lockd_client import LockdClient
from tests.suites.faults.workloads.commands import Command, CommandFailed
from tests.suites.faults.workloads.host import ClientHost
from tests.support.eventually import async_eventually, eventually, sleep_in_real_time
from tests.support.load import Caller, Listener, Workload
from tests.support.tally import Hold, Tally

HELD = "held/"
KINDS = ["blocking", "session", "asyncio", "http", "command"]
POLL_S = 0.1
RIVAL_PAUSE_S = 0.5


def lock_name(host: int, kind: str) -> str:
    return f"{HELD}{host}/{kind}"


class Grant(NamedTuple):
    """A held lock of any client library."""

    token: int
    is_owned: Callable[[], bool]
    release: Callable[[], Awaitable[object]]


class Holder:
    """Holds one lock through a client library. Each round asks the library whether it still owns the lock."""

    def __init__(self, host: ClientHost, kind: str) -> None:
        self._host, self._kind, self._name = host, kind, lock_name(host.index, kind)
        self._thread = ThreadPoolExecutor(1)
        self._grant: Grant | None = None
        self._owned_at = 0.0
        self._notified_at: list[float] = []
        # Each holder has its own client, so that it has to find a working node by itself.
        self._client, self._async_client, self._http = host.client(), host.async_client(), host.http_client()

    async def poll(self, tally: Tally) -> None:
        asked, continues = time.monotonic(), self._grant is not None
        if self._grant is None:
            self._notified_at = []
            self._grant = await self._acquire(partial(_note_time, self._notified_at))
            self._owned_at = time.monotonic()
        grant, now = self._grant, time.monotonic()
        period = partial(Hold, [self._name], grant.token, self._owned_at, asked=asked, owner=self._kind)
        if grant.is_owned():
            tally.holds.append(period(end=now, continues=continues))
            self._owned_at = now
            return
        self._grant = None
        await async_eventually(lambda: self._notified_at)
        tally.notices.append(period(end=self._notified_at[0], continues=True))
        await grant.release()  # This has to raise LockLost, which fails the trial on a reliable host.
        raise AssertionError(f"{self._name} was lost, but releasing it raised no error")

    async def _acquire(self, on_lost: Callable[..., None]) -> Grant:
        name, ttl, owner = self._name, self._host.ttl, self._host.owner(self._kind)
        if self._kind == "asyncio":
            async_lock = self._async_client.lock(name, ttl, owner=owner)
            async_lock.on_lost(on_lost)
            await async_lock.acquire()
            return Grant(async_lock.token, lambda: async_lock.owned, async_lock.release)
        if self._kind == "http":
            hold = await self._in_thread(lambda: self._http.acquire(name, ttl=ttl, owner=owner, on_lost=on_lost))
            return Grant(hold.token, lambda: hold.held, partial(self._in_thread, hold.release))
        if self._kind == "session":
            session = await self._in_thread(lambda: self._client.open_session(ttl))
            lock = self._client.lock(name, owner=owner, session=session)
        else:
            lock = self._client.lock(name, ttl, owner=owner)
        lock.on_lost(on_lost)
        await self._in_thread(lock.acquire)
        return Grant(lock.token, lambda: lock.owned, partial(self._in_thread, lock.release))

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, call)


def _note_time(times: list[float], *_: object) -> None:
    times.append(time.monotonic())


class CommandHolder:
    """Holds one lock with a `lockd run` whose command never ends. Each round reads what the command has reported."""

    def __init__(self, host: ClientHost) -> None:
        self._host = host
        self._command: Command | None = None

    def poll(self, tally: Tally) -> None:
        if self._command is None:
            self._command = Command(self._host, lock_name(self._host.index, "command"), math.inf)
        command = self._command

        def has_started() -> bool:
            command.record(tally)
            return bool(command.token) or command.process.poll() is not None

        eventually(has_started)
        if command.process.poll() is not None:
            self._command = None
            command.wait(tally)
            raise AssertionError(f"lockd run exited with 0, although its work never ends: {command.messages}")
        if command.is_signalled:
            command.is_signalled = False  # If a renewal succeeds after all, no SIGKILL follows, and the hold goes on.
            raise CommandFailed(f"lockd run told its command to stop: {command.messages}")


@asynccontextmanager
async def holders(host: ClientHost) -> AsyncIterator[Workload]:
    """Every kind of client keeps a lock, `lockd run` too, while rivals on the first host wait for those locks."""
    if host.index == 0:
        yield Workload({}, listeners=_rivals(host))
        return
    callers: dict[str, Caller] = {f"{kind} holder": Holder(host, kind).poll for kind in KINDS if kind != "command"}
    yield Workload(callers | {"lockd run holder": CommandHolder(host).poll}, interval_s=POLL_S)


def _rivals(host: ClientHost) -> dict[str, Listener]:
    def contend(client: LockdClient, name: str, record: Callable[[Tally], None]) -> None:
        while True:
            tally = Tally()
            host.take_turn(tally, client.lock(name, host.ttl, owner="rival"), lambda: [name])
            record(tally)
            sleep_in_real_time(RIVAL_PAUSE_S)

    client = host.client()
    names = [lock_name(index, kind) for index in range(1, host.count) for kind in KINDS]
    return {f"the rival for {name}": partial(contend, client, name) for name in names}
