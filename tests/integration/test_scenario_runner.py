"""Tests scripts/integration with fake scenarios that pass or fail on demand. CI runs the real ones through the
script.
"""

import signal
import sys
from collections.abc import Iterator
from importlib.machinery import SourceFileLoader
from importlib.util import module_from_spec, spec_from_loader
from pathlib import Path
from typing import Any

import pytest

from tests.integration.scenarios import SCENARIOS
from tests.suites.faults import network
from tests.support.cluster import ROOT

PROGRAM = ROOT / "scripts" / "integration"


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Loads the script as a module, so that a test can replace its scenarios."""
    monkeypatch.setenv("GRPC_VERBOSITY", "NONE")
    monkeypatch.syspath_prepend(str(ROOT))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    before = signal.getsignal(signal.SIGTERM)
    loader = SourceFileLoader("integration", str(PROGRAM))
    spec = spec_from_loader("integration", loader)
    assert spec is not None
    module = module_from_spec(spec)
    loader.exec_module(module)
    yield module
    signal.signal(signal.SIGTERM, before)


def good(folder: Path) -> str:
    return f"3 of 3 in {folder.name}"


def bad(folder: Path) -> str:
    raise AssertionError("a grant was lost")


def test_integration_script_continues_after_a_failed_scenario_and_exits_with_1(program, monkeypatch, capsys):
    monkeypatch.setattr(program, "SCENARIOS", {"bad": bad, "good": good})
    monkeypatch.setattr(sys, "argv", ["integration"])
    assert program.main() == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("FAIL bad (0.")
    assert "AssertionError: a grant was lost" in lines
    assert lines[-2].startswith("ok   good (0.")
    assert lines[-2].endswith("s): 3 of 3 in 2-good")
    assert lines[-1].startswith("1 of 2 scenarios passed in 0 s")


def test_integration_script_runs_only_the_scenarios_named_on_the_command_line(program, monkeypatch, capsys):
    monkeypatch.setattr(program, "SCENARIOS", {"bad": bad, "good": good})
    monkeypatch.setattr(sys, "argv", ["integration", "good"])
    assert program.main() == 0
    assert len(capsys.readouterr().out.splitlines()) == 2


@pytest.fixture
def programs(program, monkeypatch, tmp_path):
    """Returns a folder of stand-ins for the system's programs, and makes every scenario pass without running."""
    for name in network.PROGRAMS:
        (tmp_path / name).write_text("#!/bin/sh\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setattr(network, "SEARCH_PATH", str(tmp_path))
    monkeypatch.setattr(program, "passes", lambda name, folder: True)
    monkeypatch.setattr(sys, "argv", ["integration"])
    monkeypatch.delenv("CI", raising=False)
    return tmp_path


@pytest.mark.external
@pytest.mark.linux
@pytest.mark.parametrize(("ci", "names", "code"), [("", [], 0), ("true", [], 1), ("", [*SCENARIOS], 1)])
def test_integration_script_without_nftables_leaves_out_only_the_scenarios_that_drop_packets(
    program, programs, monkeypatch, capsys, ci, names, code
):
    (programs / "nft").unlink()
    monkeypatch.setenv("CI", ci)
    monkeypatch.setattr(sys, "argv", ["integration", *names])
    assert program.main() == code
    total, note = capsys.readouterr().out.splitlines()
    assert total.startswith(f"{len(SCENARIOS) - 2} of {len(SCENARIOS) - 2} scenarios passed")
    assert note == "Left out holders-lose-their-locks, calls-are-linearizable. To run everything, install nftables."


@pytest.mark.external
@pytest.mark.linux
@pytest.mark.parametrize(
    ("refused", "count", "remedy"), [("unshare", 4, "allow user namespaces"), ("nft", 2, "use a kernel with nftables")]
)
def test_integration_script_reports_what_the_kernel_refuses(program, programs, capsys, refused, count, remedy):
    (programs / "setpriv").write_text(f'#!/bin/sh\ncase "$*" in *{refused}*) echo refused >&2; exit 1; esac\n')
    assert program.main() == 0
    total, note = capsys.readouterr().out.splitlines()
    assert total.startswith(f"{len(SCENARIOS) - count} of")
    assert note.count(remedy) == 1
    assert note.endswith("(refused).")


def test_integration_script_lists_every_scenario_with_a_description(program, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["integration", "--list"])
    assert program.main() == 0
    listed = capsys.readouterr().out.splitlines()
    assert [line.partition(": ")[0] for line in listed] == list(SCENARIOS)
    assert all(line.endswith(".") for line in listed), "each has a docstring whose first line is a sentence"


def test_integration_script_exits_with_a_usage_error_for_an_unknown_scenario(program, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["integration", "no-such-thing"])
    assert program.main() == 2
    printed = capsys.readouterr()
    assert printed.out == ""
    assert "no such scenario: no-such-thing" in printed.err
