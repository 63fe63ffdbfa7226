"""A pytest plugin that prints how long the tests of each folder took: `-p tests.support.folder_times`."""

from collections import Counter
from pathlib import PurePosixPath

import pytest

SUBFOLDER_MIN_S = 10
"""A folder within another gets a row of its own from this time on."""

_milliseconds = Counter[PurePosixPath]()
_tests = Counter[PurePosixPath]()


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    for folder in PurePosixPath(report.nodeid.partition("::")[0]).parents[:-1]:
        _milliseconds[folder] += round(1000 * report.duration)
        _tests[folder] += report.when == "setup"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    terminalreporter.section("seconds for each folder, with its subfolders, added up over all processes", sep="-")
    for folder, milliseconds in sorted(_milliseconds.items()):
        if len(folder.parts) <= 2 or milliseconds >= 1000 * SUBFOLDER_MIN_S:
            terminalreporter.write_line(f"{milliseconds / 1000:7.1f} s {_tests[folder]:6} tests  {folder}")
