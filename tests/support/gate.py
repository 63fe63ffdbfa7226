"""A pytest plugin that selects the tests that every change must pass.

The gate runs every test, unless it is marked as `long` or `needs` a program that the gate does not install.
`.ci/run` loads this plugin with `-p tests.support.gate`, and `.ci/run --all` runs all tests without it.
"""

from collections import Counter

import pytest

_left_out: dict[str, int] = {}


def reason_to_leave_out(item: pytest.Item) -> str | None:
    """Returns why the gate does not run this test, or None if it does."""
    for name in ("needs", "long"):
        if marker := item.get_closest_marker(name):
            if len(marker.args) != 1:
                raise pytest.UsageError(f'{item.nodeid} must say why it leaves the gate: @pytest.mark.{name}("...")')
            return f"{name}: {marker.args[0]}"
    return None


@pytest.hookimpl(trylast=True)  # after -m has selected
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    reasons = {item: reason for item in items if (reason := reason_to_leave_out(item))}
    items[:] = [item for item in items if item not in reasons]
    config.hook.pytest_deselected(items=list(reasons))
    _left_out.update(Counter(reasons.values()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    terminalreporter.section(f"{sum(_left_out.values())} tests are left to .ci/run --all", sep="-")
    for reason, count in sorted(_left_out.items()):
        terminalreporter.write_line(f"{count:5} {reason}")
