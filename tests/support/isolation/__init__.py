"""A pytest plugin that runs each test file in a process of its own.

pytest's own process collects the tests once, and runs none of them. It forks a worker for each file, and reports what
the workers tell it. So a file meets the modules that collection has imported, but nothing that another file's tests
have done. A fixture's scope ends with its file, even if it is "session", unless it is `shared`.

pytest-forked and pytest-isolate fork for each test, which would start a file's cluster again and again. pytest-xdist
collects in each of its workers, and never replaces them.
"""

import threading

import pytest

from tests.support.isolation.scheduler import Scheduler


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--jobs", type=int, default=1, metavar="N", help="run up to N test files at a time (default: 1)")


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    option = session.config.option
    if option.collectonly or (session.testsfailed and not option.continue_on_collection_errors):
        return None  # pytest's own loop ends such a session before the first test.
    if threads := [each.name for each in threading.enumerate() if each is not threading.current_thread()]:
        raise pytest.UsageError(
            f"importing the tests has started threads, which a fork would lose: {', '.join(threads)}. "
            "Start them in a fixture."
        )
    # Creates the parent of every tmp_path. Otherwise each worker would make its own, and delete those of the others.
    session.config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]  # Only fixtures get it publicly.
    Scheduler(session).run()
    return True
