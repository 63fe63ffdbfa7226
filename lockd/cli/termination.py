"""Makes SIGTERM end the process before a command has installed its own handler."""

import os
import signal
import threading
from collections.abc import Callable

KILLED = 128 + signal.SIGTERM
"""The exit code that shells and container runtimes report for a process that SIGTERM has killed."""


def exit_at_once(code: int) -> Callable[..., None]:
    """Returns a signal handler that ends the process. SystemExit would be ignored if it were raised in a finalizer."""
    return lambda *_: os._exit(code)


def emulate_default_action() -> None:
    """Installs a handler in process 1 of a container, to which the kernel delivers only signals that have one."""
    is_main = threading.current_thread() is threading.main_thread()
    if os.getpid() == 1 and is_main and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, exit_at_once(KILLED))
