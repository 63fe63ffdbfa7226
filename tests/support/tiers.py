"""A pytest plugin that keeps the quick tests free of external programs.

`make test` must work with nothing but Python, so it leaves out the tests that are marked `external`. This plugin sets
that marker on every test that uses a server's fixture, and fails a quick test that starts another program anyway.
It also skips the tests that are marked `linux` on other systems.
"""

import os
import re
import subprocess
import sys
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Any

import pytest

from lockd import build_info

FIXTURE_MARKERS = {
    "chromium": pytest.mark.external,
    "code_of": pytest.mark.external,
    "mariadb": pytest.mark.external,
    "mysql57": pytest.mark.needs("MySQL"),
    "mysql8": pytest.mark.needs("MySQL"),
    "one_redis": pytest.mark.needs("Redis"),
    "postgresql": pytest.mark.external,
    "redis": pytest.mark.needs("Redis"),
    "zookeeper": pytest.mark.needs("ZooKeeper"),
}
"""A test gets these markers if it uses the fixture, directly or through one of its parameters."""

REPETITION = pytest.mark.long("repeats a scenario that the gate runs")

BASIC_PROGRAMS = ("python", "lockd", "buf", "sh", "bash", "env", "grep", "cat")
"""The prefixes of the programs that a quick test may start. They come with Python's packages or with any Unix."""

MARKED_AS_A_WHOLE = re.compile(r"^pytestmark = (\[\s+)?.*pytest\.mark\.(slow|external|long|needs)\b", re.MULTILINE)


def mostly_slow(cases: Iterable[Any], *, quick_every: int) -> list[Any]:
    """Returns cases for `parametrize`, of which `make test` runs one in `quick_every`. The others are marked `slow`."""
    rows = (case if isinstance(case, tuple) else (case,) for case in cases)
    return [pytest.param(*row, marks=pytest.mark.slow if index % quick_every else ()) for index, row in enumerate(rows)]


def mostly_long(cases: Iterable[Any], *, in_gate: int = 1) -> list[Any]:
    """Returns repetitions of one scenario for `parametrize`. All but the first `in_gate` are marked `long`."""
    rows = (case if isinstance(case, tuple) else (case,) for case in cases)
    return [pytest.param(*row, marks=() if index < in_gate else REPETITION) for index, row in enumerate(rows)]


def fixtures_in_parameters(item: pytest.Item) -> list[str]:
    """Returns the servers' fixtures that a test can request and that a parameter names, as in "mariadb-mysql8"."""
    values = item.callspec.params.values() if hasattr(item, "callspec") else ()
    names = [name for value in values if isinstance(value, str) for name in value.split("-") if name in FIXTURE_MARKERS]
    return [name for name in names if item.session._fixturemanager.getfixturedefs(name, item)]


def add_implied_markers(item: pytest.Item) -> None:
    """Adds the markers of a test's fixtures, and keeps whatever the gate leaves out of `make test` too."""
    for name in (*getattr(item, "fixturenames", ()), *fixtures_in_parameters(item)):
        if name in FIXTURE_MARKERS:
            item.add_marker(FIXTURE_MARKERS[name])
    if item.get_closest_marker("needs"):
        item.add_marker("external")
    if item.get_closest_marker("long"):
        item.add_marker("slow")


def is_quick(item: pytest.Item) -> bool:
    """Returns whether `make test` runs this test. The Makefile has the same condition."""
    return not any(marker.name in ("external", "slow") for marker in item.iter_markers())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keeps `make test` from importing the files that are slow or external as a whole."""
    is_candidate = config.option.markexpr == "not (slow or external)" and collection_path.match("test_*.py")
    return True if is_candidate and MARKED_AS_A_WHOLE.search(collection_path.read_text()) else None


def pytest_sessionstart() -> None:
    build_info.commit()  # It asks git once, and does without it. Otherwise the first test with a node would be blamed.


@pytest.hookimpl(tryfirst=True)  # before -m selects
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    seen: set[str] = set()
    for item in items:
        add_implied_markers(item)
        if item.get_closest_marker("slow_but_first") and is_quick(item):
            test = item.nodeid.partition("[")[0]
            if test in seen:
                item.add_marker("slow")
            seen.add(test)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("linux") and sys.platform != "linux":
        pytest.skip("needs Linux")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with pytest.MonkeyPatch.context() as patch:
        if is_quick(item):
            patch.setattr(subprocess.Popen, "__init__", _start_basic_program)
        return (yield)


_start_program = subprocess.Popen.__init__


def _start_basic_program(process: subprocess.Popen[Any], args: Any, *rest: Any, **options: Any) -> None:
    first = "sh" if options.get("shell") else args[0] if isinstance(args, list | tuple) else args
    program = os.path.basename(os.fsdecode(first))
    if not program.startswith(BASIC_PROGRAMS):
        pytest.fail(f"this test starts {program}, so mark it with @pytest.mark.external")
    _start_program(process, args, *rest, **options)
