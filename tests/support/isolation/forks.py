"""Runs a function in a forked child, which is connected to its parent."""

import atexit
import faulthandler
import gc
import os
import signal
import sys
import traceback
from collections.abc import Callable
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import Any, NoReturn
from weakref import WeakSet

from tests.support.eventually import TIMEOUT_S

type Link = Connection[Any, Any]

_links = WeakSet[Link]()
"""This process's connections. Its children close them, so that the other end notices when this process has gone."""


def _close_inherited_links() -> None:
    while _links:
        _links.pop().close()


os.register_at_fork(after_in_child=_close_inherited_links)


class Fork:
    """A child that calls `work` with its end of `link`, and then exits.

    This does not use `multiprocessing.Process`, whose children have no stdin for pdb, and differ in other ways that
    the code under test can see.
    """

    def __init__(self, work: Callable[[Link], None]) -> None:
        self.link, other_end = Pipe()
        self._code: int | None = None
        _links.add(self.link)
        _flush()
        self._pid = os.fork()
        if self._pid == 0:
            _links.add(other_end)
            _work_and_exit(work, other_end)
        other_end.close()

    def join(self) -> int:
        """Closes the connection, which asks the child to end. Returns its exit code, which is negative for a signal."""
        self.link.close()
        if self._code is None:
            self._code = os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])
        return self._code

    def kill(self) -> None:
        if self._code is None:
            os.kill(self._pid, signal.SIGKILL)


def _work_and_exit(work: Callable[[Link], None], link: Link) -> NoReturn:
    """Never returns, because the callers' cleanup and the inherited exit handlers belong to the parent."""
    end_process, code = os._exit, 1
    try:
        gc.freeze()  # A collection would copy every page that has an inherited object.
        atexit._clear()
        work(link)
        faulthandler.dump_traceback_later(TIMEOUT_S, exit=True, file=2)
        atexit._run_exitfuncs()
        _flush()
        code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        end_process(code)


def _flush() -> None:
    sys.stdout.flush()
    sys.stderr.flush()
