"""Rules that every source file keeps. The figures are ratchets: they may be lowered."""

import ast
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT, all_files, place, product_files, python_files, tree

LONGEST_FILE = 800
MAY_SLEEP = ROOT / "tests" / "support" / "eventually.py"
SIMULATION = ROOT / "tests" / "suites" / "simulation"  # asyncio.sleep there moves simulated time
FROZEN_PROGRAMS = ROOT / "tests" / "compatibility" / "programs"
TUPLE_ASSERTION = re.compile(r"^( *)assert \[?\(.*(\n\1[ )\]}].*)*", re.MULTILINE)  # with its continuation lines


def test_no_file_exceeds_the_line_limit():
    long = {str(path.relative_to(ROOT)): lines for path in all_files() if (lines := length(path)) > LONGEST_FILE}
    assert long == {}


def length(path: Path) -> int:
    return len(path.read_text().splitlines())


@pytest.mark.external
def test_no_ignored_file_is_committed():
    """Git lists nothing outside a checkout, where there is nothing to check."""
    command = ["git", "ls-files", "--cached", "--ignored", "--exclude-per-directory=.gitignore"]
    assert subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout == ""


def test_tests_do_not_call_sleep():
    sleeps = [
        place(path, node.lineno)
        for path in python_files("tests")
        if path != MAY_SLEEP and "sleep(" in path.read_text()
        for node in ast.walk(tree(path))
        if isinstance(node, ast.Call) and is_sleep(node, path)
    ]
    assert sleeps == [], "use tests/support/eventually.py"


def is_sleep(call: ast.Call, path: Path) -> bool:
    if getattr(call.func, "attr", getattr(call.func, "id", "")) != "sleep":
        return False
    name = ast.unparse(call.func)
    if name == "asyncio.sleep" and path.is_relative_to(SIMULATION):
        return False
    # sleep(0) gives other tasks a turn: it waits for nothing.
    only_a_turn = name == "asyncio.sleep" and [ast.unparse(each) for each in call.args] == ["0"]
    return name in ("time.sleep", "asyncio.sleep", "sleep") and not only_a_turn


def test_assertions_do_not_hide_a_comparison_in_a_tuple():
    """When such an assertion fails, pytest shows `False` instead of the values that were compared."""
    hidden = [
        place(path, line)
        for path in python_files("tests")
        if not path.is_relative_to(FROZEN_PROGRAMS)
        for line in hidden_comparisons(path.read_text())
    ]
    assert hidden == [], "give the comparison an assertion of its own"


def hidden_comparisons(source: str) -> Iterator[int]:
    """Yields the lines of such assertions. Only the candidates are parsed, because parsing every test takes seconds."""
    for found in TUPLE_ASSERTION.finditer(source):
        match ast.parse(found[0].strip()).body[0]:
            case ast.Assert(test=ast.Compare(left=ast.Tuple(elts=items) | ast.ListComp(elt=ast.Tuple(elts=items)))):
                if any(isinstance(item, ast.Compare) for item in items):
                    yield source.count("\n", 0, found.start()) + 1


@pytest.mark.parametrize(
    ("code", "lines"),
    [
        ('assert (code, "held" in stderr) == (1, True)', [1]),
        ("if late:\n    assert (\n        code,\n        age > 3,\n    ) == (1, True)\n    stop()", [2]),
        ('assert [(each.level, "a" in each.text) for each in log] == [(1, True)]', [1]),
        ('assert (code, forced) == (1, button == "Break")', []),
    ],
)
def test_assertion_rule_reports_comparisons_only_among_the_actual_values(code, lines):
    assert list(hidden_comparisons(code)) == lines


def test_nothing_imports_from_a_test_module():
    pattern = re.compile(r"^ *(from|import) tests\S*\.test_", re.MULTILINE)
    imports = [path for path in python_files("tests") if pattern.search(path.read_text())]
    assert imports == [], "move the shared code to a support module or a fixture"


def test_only_the_client_and_its_test_server_read_the_state_behind_a_lock_object():
    files = [path for path in python_files("lockd") if not path.is_relative_to(ROOT / "lockd" / "testing")]
    readers = [path for path in files if re.search(r"\._holding\b", path.read_text())]
    assert readers == [], "add an accessor to _Lock"


def test_commands_call_neither_private_methods_of_a_lock_nor_configure():
    """The import contracts cannot see these calls. An option that is added to `configure()` would become public."""
    files = [path for path in python_files("lockd") if not path.is_relative_to(ROOT / "lockd" / "testing")]
    used = {name for path in files for name in re.findall(r"lock\.(_[a-z]\w*|configure\b)", path.read_text())}
    assert used == set(), "pass the option to LockSpec or RunSpec"


def test_no_catch_all_exception_handler_swallows_the_error():
    """A handler for every exception raises, or hands the exception on as a value; to log it is not enough."""
    swallowed = [
        place(path, handler.lineno)
        for path in product_files()
        if re.search(r"Exception\b|except:", path.read_text())
        for handler in ast.walk(tree(path))
        if isinstance(handler, ast.ExceptHandler) and catches_all(handler) and not passes_on(handler)
    ]
    assert swallowed == []


def catches_all(handler: ast.ExceptHandler) -> bool:
    if handler.type is None:
        return True
    kinds = handler.type.elts if isinstance(handler.type, ast.Tuple) else [handler.type]
    return any(ast.unparse(kind) in ("Exception", "BaseException") for kind in kinds)


def passes_on(handler: ast.ExceptHandler) -> bool:
    for node in ast.walk(handler):
        if isinstance(node, ast.Raise):
            return True
        if handler.name and isinstance(node, ast.Call) and not is_logging(node):
            values = [*node.args, *(keyword.value for keyword in node.keywords)]
            if any(isinstance(value, ast.Name) and value.id == handler.name for value in values):
                return True
    return False


def is_logging(call: ast.Call) -> bool:
    levels = ("debug", "info", "warning", "error", "exception", "critical", "log")
    return isinstance(call.func, ast.Attribute) and call.func.attr in levels


def test_no_file_or_folder_has_a_generic_name():
    empty_words = {"utils", "util", "helpers", "helper", "manager", "common", "misc"}
    assert [str(path) for path in all_files() if {path.stem, path.parent.name} & empty_words] == []


def test_public_proto_file_has_no_optional_fields():
    """Debian 12's for Go refuses a file with an optional field; a oneof of one field is the same in every message."""
    lines = (ROOT / "lockd" / "proto" / "lockd.proto").read_text().splitlines()
    assert [line for line in lines if line.lstrip().startswith("optional ")] == []
