"""Tests that the catalog of long suites is complete, and that `make suite` runs what it lists."""

import re
from importlib.util import find_spec

import pytest
from click.testing import CliRunner

from tests.suites.__main__ import BY_NAME, main
from tests.suites.catalog import SUITES, Suite
from tests.support.cluster import ROOT

COMMANDS = [command for suite in SUITES for command in suite.commands]


def test_every_folder_of_a_suite_is_in_the_catalog():
    folders = {path.parent.name for path in (ROOT / "tests" / "suites").glob("*/*.py")}
    assert folders == {"faults", *re.findall(r"tests.suites.(\w+)", " ".join(COMMANDS))}


def test_modules_and_test_files_of_every_suite_exist():
    for module, *arguments in map(str.split, COMMANDS):
        assert find_spec(module), module
        assert [path for path in arguments if path.startswith("tests/") and not (ROOT / path).exists()] == []


@pytest.mark.parametrize("suite", [suite for suite in SUITES if suite.setting], ids=lambda suite: suite.name)
def test_setting_of_a_suite_is_read_beside_its_tests(suite):
    path = ROOT / re.findall(r"tests/\S+", suite.commands[0])[0]
    sources = (path if path.is_dir() else path.parent).glob("*.py")
    assert any(f'"{suite.setting.partition("=")[0]}"' in source.read_text() for source in sources)


def test_suite_gets_its_setting_and_arguments_and_stops_at_the_first_failure(tmp_path, monkeypatch, capfd):
    (tmp_path / "part.py").write_text(
        "import os, sys; print(os.environ['SIZE'], *sys.argv[1:]); exit(int(sys.argv[1]))"
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(BY_NAME, "parts", Suite("parts", "", 1, ("part 0", "part 3", "part 4"), setting="SIZE=full"))
    assert CliRunner().invoke(main, ["parts", "--seed", "7"]).exit_code == 3
    assert capfd.readouterr().out == "full 0 --seed 7\nfull 3 --seed 7\n"


def test_unknown_suite_is_an_error():
    result = CliRunner().invoke(main, ["nothing"])
    assert result.exit_code == 1
    assert "no suite named nothing" in result.output
