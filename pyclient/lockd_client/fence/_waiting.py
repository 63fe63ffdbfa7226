"""Reports a fence that is kept waiting. Its caller holds the lock meanwhile, so everybody else waits too."""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

WARN_AFTER_S = 5.0

_log = logging.getLogger("lockd_client.fence")


@contextmanager
def warning_if_slow(name: str, obstacle: str) -> Iterator[None]:
    """Logs a warning from another thread if the block is still running after WARN_AFTER_S."""
    message = "the fence of %r has waited %g s for %s. If an earlier holder is paused there, resume or kill it"
    timer = threading.Timer(WARN_AFTER_S, _log.warning, (message, name, WARN_AFTER_S, obstacle))
    timer.name, timer.daemon = "lockd-fence", True
    try:
        with suppress(RuntimeError):  # No thread can start while the interpreter is exiting.
            timer.start()
        yield
    finally:
        timer.cancel()
