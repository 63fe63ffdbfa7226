"""Runs the watches behind `Lock.wanted`, each in a thread of its own."""

import threading
from functools import partial

from lockd_client._holds.wanted import NameWatch
from lockd_client._sync.transport import Transport
from lockd_client._sync.watch import follow_hold


def schedule_watch(transport: Transport, watch: NameWatch) -> None:
    """Schedules the start of a watch. The engine must be locked."""
    transport.schedule_callback(partial(follow_hold_in_thread, transport, watch))


def follow_hold_in_thread(transport: Transport, watch: NameWatch) -> None:
    """Starts a thread that runs the watch. Under gevent and eventlet it is a greenlet."""
    if not watch.is_stopped:
        threading.Thread(target=follow_hold, args=(transport, watch), name="lockd-wanted", daemon=True).start()
