"""Runs the tests of one file in a forked process, and sends their reports to pytest's own."""

import faulthandler
import os
import signal
import sys
import traceback
import warnings
from collections.abc import Sequence
from itertools import zip_longest
from typing import IO, Any

import pytest

from tests.support.isolation import sharing
from tests.support.isolation.forks import Link
from tests.support.isolation.messages import Borrow, Finished, Message, Reported, Started, Stopped, Warned


class WithoutHooks:
    """Stands in for a plugin that others look up by its name. pluggy finds no hooks in it."""

    def __init__(self, plugin: object) -> None:
        self._plugin = plugin

    def __getattr__(self, name: str) -> Any:
        return getattr(self._plugin, name)


class Sender:
    """The plugin that sends a worker's results. If it is `in_step`, it waits until each of them has been printed."""

    def __init__(self, session: pytest.Session, link: Link, *, in_step: bool) -> None:
        self._session = session
        self._link = link
        self._in_step = in_step
        self._has_begun = False

    def send(self, message: Message) -> None:
        try:
            self._link.send(message)
            if self._in_step:
                self._link.recv_bytes()
        except EOFError, ConnectionError:
            self._session.shouldstop = "the session has ended"

    def borrow(self, fixture: str) -> bytes:
        self._link.send(Borrow(fixture))
        return self._link.recv_bytes()

    def pytest_runtest_logstart(self) -> None:
        self._has_begun = True
        self.send(Started())

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        config = self._session.config
        self.send(Reported(config.hook.pytest_report_to_serializable(config=config, report=report)))

    def pytest_runtest_logfinish(self) -> None:
        self.send(Finished())

    def pytest_warning_recorded(self, warning_message: warnings.WarningMessage, nodeid: str) -> None:
        if self._has_begun:  # pytest repeats the warnings of the collection for each new plugin.
            found = warning_message
            self.send(Warned(nodeid, found.category.__name__, str(found.message), found.filename, found.lineno))


def run_tests(items: Sequence[pytest.Item], output: Sequence[IO[bytes]], link: Link, *, in_step: bool) -> None:
    """Runs tests until they are done or the session ends. `output` has the files that capture stdout and stderr."""
    session = items[0].session
    signal.signal(signal.SIGINT, signal.default_int_handler)
    _capture_in(session.config, output)
    _leave_reporting_to_parent(session.config)
    sender = Sender(session, link, in_step=in_step)
    session.config.pluginmanager.register(sender)
    sharing.borrow = sender.borrow
    try:
        for item, following in zip_longest(items, items[1:]):
            if session.shouldfail or session.shouldstop:
                break
            session.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
    except KeyboardInterrupt as interrupt:
        place = traceback.extract_tb(interrupt.__traceback__)[-1]
        sys.stderr.write(f"\n{item.nodeid} was interrupted at {place.filename}:{place.lineno}\n")
        sender.send(Stopped("a test was interrupted"))
    except pytest.exit.Exception as end:
        sender.send(Stopped(end.msg, end.returncode))
    finally:
        session._setupstate.teardown_exact(None)  # as pytest does at the end of a session that stops early


def _capture_in(config: pytest.Config, output: Sequence[IO[bytes]]) -> None:
    """Replaces the files behind pytest's capturing streams, which all workers have inherited.

    The streams themselves stay, because imported modules may refer to them.
    """
    if config.getoption("capture") != "fd":
        return
    capture: Any = config.pluginmanager.getplugin("capturemanager")
    capture.resume_global_capture()
    for file, stream in zip(output, (sys.stdout, sys.stderr), strict=True):
        os.dup2(file.fileno(), stream.fileno(), inheritable=False)
    faulthandler.enable(sys.stderr)  # The stacks of a crash then become part of its report.
    capture.suspend_global_capture()


def _leave_reporting_to_parent(config: pytest.Config) -> None:
    """Stops this process from printing results. pdb and the explanations of assertions still need the terminal."""
    if reporter := config.pluginmanager.unregister(name="terminalreporter"):
        config.pluginmanager.register(WithoutHooks(reporter), "terminalreporter")
