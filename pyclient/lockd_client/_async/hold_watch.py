"""Runs the watches behind `AsyncLock.wanted`, as tasks if the client uses grpc.aio and otherwise in threads."""

import asyncio
from contextlib import suppress
from functools import partial

from lockd_client._async.transport import AioTransport
from lockd_client._async.watch import follow_hold
from lockd_client._core.wanted import NameWatch
from lockd_client._sync.hold_watch import follow_hold_in_thread

_tasks: set[asyncio.Task[None]] = set()
"""The running watches. An event loop keeps only weak references to its tasks."""


def start_watch(transport: AioTransport, watch: NameWatch) -> None:
    """Starts a watch. The transport calls this on its event loop, unless it has moved to threads."""
    if transport.threads is not None:
        follow_hold_in_thread(transport.threads, watch)
    elif _is_needed(transport, watch):
        task = asyncio.get_running_loop().create_task(follow_hold(transport, watch), name="lockd-wanted")
        _tasks.add(task)
        task.add_done_callback(partial(_ended, transport, watch))
        watch.on_stop = partial(_cancel, task)


def _cancel(task: asyncio.Task[None]) -> None:
    with suppress(RuntimeError):  # The loop is closed.
        task.get_loop().call_soon_threadsafe(task.cancel)


def _ended(transport: AioTransport, watch: NameWatch, task: asyncio.Task[None]) -> None:
    """Continues a watch in a thread if the lock is still held, as when `asyncio.run()` has cancelled all tasks."""
    _tasks.discard(task)
    if task.cancelled() and _is_needed(transport, watch):
        follow_hold_in_thread(transport.move_to_threads(), watch)


def _is_needed(transport: AioTransport, watch: NameWatch) -> bool:
    with transport.locked_engine() as engine:
        return not (watch.is_stopped or engine.is_closed)
