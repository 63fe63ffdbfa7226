"""Does the work of process 1 in a container, which inherits every orphan and must reap it."""

import os
import signal
from collections.abc import Set

from lockd.supervision.child import exit_code


def fork_scheduler(forwarded: Set[signal.Signals]) -> None:
    """Forks, and returns in the child. The parent forwards signals and reaps processes until the child has exited."""
    awaited = {*forwarded, signal.SIGCHLD}
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    scheduler = os.fork()
    if scheduler == 0:
        os.setsid()  # Otherwise Ctrl-C would reach it twice.
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return
    while True:
        if (number := signal.sigwait(awaited)) != signal.SIGCHLD:
            os.kill(scheduler, number)
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == scheduler:
                os._exit(exit_code(os.waitstatus_to_exitcode(ended[1])))
