"""Stops grpc.aio before a fork if no event loop needs it, so that the child can use gRPC.

The client uses grpc.aio only if gRPC's fork support is off.

grpc.aio has a polling thread, which runs until its last channel and call are freed. That thread is always inside gRPC,
so gRPC skips its own fork handlers, and the child crashes or hangs in its first call (tested with grpcio 1.86.1).
"""

import gc
import os
import threading
import weakref

from lockd_client._rpc import channels
from lockd_client._rpc.channels import grpc
from lockd_client._runtime import process
from lockd_client._sync import forks


class _Forks:
    """Tracks this process's use of grpc.aio, and runs the fork hooks."""

    def __init__(self) -> None:
        self.in_use: weakref.WeakSet[object] = weakref.WeakSet()
        """The clients' connections that have not been closed."""
        self._idle_channel: object = None
        self._was_polling: bool | None = None  # This is None unless the fork hooks are running.

    def begin(self, connections: object, endpoint: str) -> None:
        """Registers a client's connections before it uses grpc.aio."""
        self.in_use.add(connections)
        # When the last channel is freed, gRPC shuts down in a background thread, and a child forked then would hang.
        self._idle_channel = self._idle_channel or channels.make(grpc, endpoint, None)
        # After the loop ends, a background thread connects, and would register the hooks too late for a fork then.
        forks.register_hooks(self._idle_channel)

    def before(self) -> None:
        self._was_polling = self._idle_channel is not None and _is_polling()
        if self._was_polling and not self.in_use:
            gc.collect()  # noqa: TID251  # grpc.aio's calls are in reference cycles.
            self._was_polling = _is_polling()

    def in_parent(self) -> None:
        self._was_polling = None

    def in_child(self) -> None:
        if self._was_polling:
            forks.disable_grpc(
                "This process was forked while an event loop was using gRPC without fork support, so gRPC does not "
                "work here. Set GRPC_ENABLE_FORK_SUPPORT=1, or use multiprocessing's 'spawn' or 'forkserver' start "
                "method."
            )
        elif self._was_polling is None and self._idle_channel is not None:
            forks.disable_grpc(
                "This process was forked without Python's fork hooks after an asyncio client was used, so gRPC does "
                "not work here. With uWSGI, set lazy-apps = true. Otherwise make the first call after the fork."
            )
        self._was_polling = None


def _is_polling() -> bool:
    return any(thread.name.endswith("(_poll_wrapper)") for thread in threading.enumerate())


FORKS = _Forks()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=FORKS.before, after_in_parent=FORKS.in_parent)
process.after_fork(FORKS.in_child)
