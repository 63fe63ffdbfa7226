"""Runs the watches behind `AsyncLock.wanted`, as tasks if the client uses grpc.aio and otherwise in threads."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from lockd_client._async.transport import AioTransport
from lockd_client._async.watch import follow_hold
from lockd_client._holds.wanted import NameWatch
from lockd_client._sync.hold_watch import follow_hold_in_thread

_tasks: set[asyncio.Task[None]] = set()
"""The running watches. An event loop keeps only weak references to its tasks."""


def schedule_watch(transport: AioTransport, watch: NameWatch) -> None:
    """Schedules the start of a watch, on threads if possible because the loop may block. The engine must be locked."""
    (transport.threads or transport).schedule_callback(partial(_start_watch, transport, watch))


def _start_watch(transport: AioTransport, watch: NameWatch) -> None:
    """Starts a watch. The transport calls this on its event loop, unless it has moved to threads."""
    with transport.locked_engine() as engine:
        threads = transport.threads
        if threads is None and not (watch.is_stopped or engine.is_closed):
            task = asyncio.get_running_loop().create_task(follow_hold(transport, watch), name="lockd-wanted")
            _tasks.add(task)
            move = partial(_move_to_thread, transport, watch, task)
            transport.on_move.add(move)
            task.add_done_callback(partial(_ended, transport, watch, move))
            watch.on_stop = partial(_cancel, task)
    if threads is not None:
        follow_hold_in_thread(threads, watch)


def _cancel(task: asyncio.Task[None]) -> None:
    with suppress(RuntimeError):  # The loop is closed.
        task.get_loop().call_soon_threadsafe(task.cancel)


def _move_to_thread(transport: AioTransport, watch: NameWatch, task: asyncio.Task[None]) -> None:
    """Follows the engine to threads, because the task's loop may be blocked or may never run again."""
    _cancel(task)
    _start_watch(transport, watch)


def _ended(transport: AioTransport, watch: NameWatch, move: Callable[[], None], task: asyncio.Task[None]) -> None:
    """Moves the client to threads if the task was cancelled while the lock is held, as `asyncio.run()` does."""
    _tasks.discard(task)
    with transport.locked_engine() as engine:
        is_needed = task.cancelled() and not (watch.is_stopped or engine.is_closed)
        if not is_needed:
            transport.on_move.discard(move)
    if is_needed:
        transport.move_to_threads()
