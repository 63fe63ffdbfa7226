"""Checks that no test fails merely because the machine is slow or stalls."""

import ast
import re
from collections.abc import Callable, Iterator

import pytest

from tests.conventions.sources import place, python_files
from tests.support.eventually import TIMEOUT_S

SHORTEST_TIMEOUT_S = TIMEOUT_S / 2

TIMEOUT_POSITIONS = {"result": 0, "exception": 0, "timeout": 0, "wait_for": 1, "eventually": 1, "async_eventually": 1}
"""The functions that raise an exception when their timeout expires, and the position of that argument."""

REAL_CLOCKS = {"time.monotonic", "time.perf_counter", "time.process_time", "time.time", "monotonic", "perf_counter"}


def short_waits(code: ast.AST) -> Iterator[int]:
    """Yields the lines that wait with a short timeout for something that must happen. It skips `pytest.raises`."""
    for node in ast.iter_child_nodes(code):
        match node:
            case ast.With(items=items) if any("pytest.raises(" in ast.unparse(item) for item in items):
                continue
            case ast.Assert(test=ast.Call(func=ast.Attribute(attr="wait")) as call) if has_short_timeout(call, 0):
                yield node.lineno
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in TIMEOUT_POSITIONS:
                if has_short_timeout(node, TIMEOUT_POSITIONS[name]):
                    yield node.lineno
        yield from short_waits(node)


def has_short_timeout(call: ast.Call, position: int) -> bool:
    keywords = [keyword.value for keyword in call.keywords if keyword.arg in ("timeout", "timeout_s")]
    values = [each.value for each in (*call.args[position : position + 1], *keywords) if isinstance(each, ast.Constant)]
    return any(isinstance(value, int | float) and 0 < value < SHORTEST_TIMEOUT_S for value in values)


def upper_bounds(code: ast.AST) -> Iterator[int]:
    """Yields the lines that assert that less than a fixed amount of real time has passed."""
    for assertion in (node for node in ast.walk(code) if isinstance(node, ast.Assert)):
        for comparison in (node for node in ast.walk(assertion.test) if isinstance(node, ast.Compare)):
            operands = [comparison.left, *comparison.comparators]
            for left, operator, right in zip(operands, comparison.ops, operands[1:], strict=False):
                if isinstance(operator, ast.Lt | ast.LtE) and is_elapsed_time(left):
                    yield assertion.lineno
                if isinstance(operator, ast.Gt | ast.GtE) and is_elapsed_time(right):
                    yield assertion.lineno


def is_elapsed_time(node: ast.expr) -> bool:
    match node:
        case ast.BinOp(left=ast.Call(func=clock), op=ast.Sub()):
            return ast.unparse(clock) in REAL_CLOCKS
    return False


CANDIDATES: dict[Callable[[ast.AST], Iterator[int]], re.Pattern[str]] = {
    short_waits: re.compile(
        r"(wait|result|exception|timeout)\(\s*\d|timeout(_s)?=\d|(wait_for|eventually)\((\n|.*, \d)"
    ),
    upper_bounds: re.compile(r"(monotonic|perf_counter|time)\(\)\s+-"),
}
"""Only the files with such a text can break each rule. Parsing all the tests would take seconds."""


def breaches(rule: Callable[[ast.AST], Iterator[int]], source: str) -> list[int]:
    return list(rule(ast.parse(source))) if CANDIDATES[rule].search(source) else []


def violations(rule: Callable[[ast.AST], Iterator[int]]) -> list[str]:
    files = [path for path in python_files("tests") if path.name.startswith("test_")]
    return [place(path, line) for path in files for line in breaches(rule, path.read_text())]


@pytest.mark.slow
def test_tests_wait_for_expected_events_with_a_long_timeout():
    assert violations(short_waits) == [], "wait for TIMEOUT_S"


@pytest.mark.slow
def test_tests_put_no_upper_bound_on_elapsed_time():
    assert violations(upper_bounds) == [], "control the clock, or check the order of events instead"


@pytest.mark.parametrize(
    ("code", "is_allowed"),
    [
        ("assert done.wait(5)", False),
        ("future.result(timeout=2.5)", False),
        ("asyncio.wait_for(read(), 1)", False),
        ("eventually(is_free, 10)", False),
        ("eventually(\n    is_free,\n    10,\n)", False),
        ("assert time.monotonic() - began < 3", False),
        ("assert 3 >= time.monotonic() - began > 1", False),
        ("assert done.wait(TIMEOUT_S)", True),
        ("assert not done.wait(0.2)", True),
        ("with pytest.raises(TimeoutError): future.result(0.1)", True),
        ("eventually(is_free, every_s=0.2)", True),
        ("assert time.monotonic() - began >= 3", True),
    ],
)
def test_timing_rules_reject_only_code_that_a_stall_can_break(code: str, is_allowed: bool):
    found = [*breaches(short_waits, code), *breaches(upper_bounds, code)]
    assert found == ([] if is_allowed else [1])
