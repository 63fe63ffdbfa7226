"""Runs the command line. On SIGUSR2, a node turns its garbage collector off, and logs what it has in memory."""

import asyncio
import gc
import signal
import ssl
from collections import Counter

import h11
import structlog
from grpc._cython import cygrpc  # type: ignore[attr-defined]  # the stubs leave it out

from lockd.access.admission import Pending
from lockd.cli import main
from lockd.server.services.watch_hub import Watcher
from lockd.serving.caller import Caller

COUNTED = (asyncio.BaseProtocol, ssl.SSLObject, cygrpc.RPCState, Caller, Pending, Watcher)
"""Every connection, call, wait and watch has an object of one of these types."""


def _free_parser_errors() -> None:
    """Breaks the cycle of each error from h11. It is garbage as soon as it exists, so it always dies young."""
    for each in gc.get_objects():
        if type(each) is h11.RemoteProtocolError:
            each.__traceback__ = None
            each.__context__ = None


def _count() -> None:
    gc.disable()
    _free_parser_errors()
    counts = Counter(kind.__name__ for kind in map(type, gc.get_objects()) if issubclass(kind, COUNTED))
    structlog.get_logger("lockd").warning("objects counted", counts=counts)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR2, lambda *_: asyncio.get_running_loop().call_soon_threadsafe(_count))
    main()
