"""Waits for the responses of a call that the engine does not make, such as a watch or a backup, in a thread."""

import math

from google.protobuf.message import Message

from lockd_client._rpc.channel_pool import Rpc
from lockd_client._runtime import greenlets, poller, process
from lockd_client._runtime.process import monotonic
from lockd_client._runtime.signals import defer_signals


def read[ResponseT: Message](rpc: Rpc[ResponseT], timeout: float = math.inf) -> ResponseT | None:
    """Returns the next response, or None after the last.

    Raises RpcError if the call fails, and TimeoutError if nothing arrives within `timeout` seconds.
    """
    process.notice_fork()
    end = monotonic() + timeout
    with defer_signals:
        is_overdue = False
        while True:
            changed = greenlets.new_wait_lock()
            with rpc.mutex:
                if rpc.is_readable:
                    return rpc.take()
                if is_overdue:
                    raise TimeoutError
                rpc.on_next_change(changed.release)
            poller.current().note_blocking_call()
            is_overdue = not defer_signals.acquire(changed, max(0.0, end - monotonic()))
