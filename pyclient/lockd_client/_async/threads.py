"""Runs blocking functions for asyncio tasks that hold locks. A thread cannot be cancelled, so the task must wait."""

import asyncio
import contextvars
import logging
from collections.abc import Callable, Collection
from concurrent.futures import Future
from contextlib import nullcontext
from functools import partial
from typing import Any, ParamSpec, TypeVar

from lockd_client._async.any_loop import Event
from lockd_client._runtime.frameworks import shielded_from_anyio

P = ParamSpec("P")
T = TypeVar("T")


async def run_in_thread(function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a blocking function in a thread, and postpone any cancellation of the task until it has returned.

    The task therefore stays inside its `async with` blocks, and keeps their locks. Use this where you have no
    `AsyncLock`, as under `synchronized()`. Otherwise prefer `AsyncLock.run_in_thread()`, which also checks the lock.
    """
    return await result_of(start_call(partial(function, *args, **kwargs)))


def start_call(function: Callable[[], T]) -> Future[T]:
    """Submits a function to the loop's default executor. The future is done only when it has ended or cannot start."""
    call: Future[T] = Future()

    def run() -> None:
        if call.set_running_or_notify_cancel():
            try:
                call.set_result(function())
            except BaseException as error:  # noqa: BLE001  # It is raised again in the calling task.
                call.set_exception(error)

    submitted = asyncio.get_running_loop().run_in_executor(None, contextvars.copy_context().run, run)
    submitted.add_done_callback(lambda _: call.cancel())  # This has an effect only if the executor dropped the call.
    return call


async def result_of(call: Future[T]) -> T:
    """Returns the result of a call. A cancellation keeps the call from starting, or else is raised after its end."""
    try:
        await _ended(call)
    except asyncio.CancelledError:
        if not call.cancel():
            call.add_done_callback(_log_failure)
            await wait_for_calls([call], is_cancelled=True)
        raise
    if call.cancelled():
        raise RuntimeError("the event loop's executor was shut down before the function could start")
    return call.result()


async def wait_for_calls(calls: Collection[Future[Any]], *, is_cancelled: bool = False) -> None:
    """Waits until all the calls have ended, including any added meanwhile. Only then does it raise a cancellation."""
    cancellation = None
    while unfinished := [call for call in list(calls) if not call.done()]:
        try:
            with shielded_from_anyio() if is_cancelled else nullcontext():
                await _ended(unfinished[0])
        except asyncio.CancelledError as error:
            cancellation, is_cancelled = error, True
    if cancellation is not None:
        raise cancellation


async def _ended(call: Future[Any]) -> None:
    ended = Event()
    call.add_done_callback(lambda _: ended.set())
    await ended.wait()


def _log_failure(call: Future[Any]) -> None:
    if error := call.exception():
        logging.getLogger("lockd_client").warning("a blocking call failed after its task was cancelled", exc_info=error)
