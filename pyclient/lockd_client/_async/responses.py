"""Waits for the responses of a call that the engine does not make, such as a watch, in a task."""

import asyncio
import math
from functools import partial

from google.protobuf.message import Message

from lockd_client._async import any_loop, polling
from lockd_client._rpc.channel_pool import Rpc
from lockd_client._runtime import process
from lockd_client._runtime.signals import defer_signals


async def read[ResponseT: Message](rpc: Rpc[ResponseT], timeout: float = math.inf) -> ResponseT | None:  # as in `_sync`
    """Returns the next response, or None after the last.

    Raises RpcError if the call fails, and TimeoutError if nothing arrives within `timeout` seconds.
    """
    process.notice_fork()
    loop = asyncio.get_running_loop()
    await asyncio.sleep(0)  # A long backlog must not keep other tasks from running.
    end = loop.time() + timeout
    is_overdue = False
    while True:
        changed = loop.create_future()
        with defer_signals, rpc.mutex:
            if rpc.is_readable:
                return rpc.take()
            if is_overdue:
                raise TimeoutError
            rpc.on_next_change(partial(any_loop.resolve, changed))
        polling.attend(loop)
        await asyncio.wait([changed], timeout=None if end == math.inf else end - loop.time())
        is_overdue = not changed.done()
