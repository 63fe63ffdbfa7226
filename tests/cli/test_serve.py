"""Tests how `lockd serve` reports configuration errors, before the node starts."""

from pathlib import Path
from typing import get_args

import pytest
from click.testing import CliRunner, Result

from lockd.cli import main
from lockd.cli.options import FORMATS, LEVELS
from lockd.logs import setup


def run(folder: Path, *arguments: str) -> Result:
    result = CliRunner(env={"HOME": str(folder), "LOCKD_ID": ""}).invoke(main, ["serve", *arguments])
    assert isinstance(result.exception, SystemExit), result.exception
    return result


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("--cluster", "missing.yml"), "missing.yml: --cluster: cannot be read: No such file or directory"),
        (("--cluster", "."), "--cluster: cannot be read: Is a directory"),
        (("--id", "3"), "--id: requires --cluster"),
        (("--listen", "nowhere"), "--listen: 'nowhere' is not host:port"),
        (("--listen", "0.0.0.0:2080"), "insecure: 0.0.0.0:2080 is not a loopback address"),
        (("--cluster", "one\x1b.yml"), "one\\x1b.yml"),
    ],
)
def test_invalid_configuration_exits_78_without_a_traceback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...], text: str
) -> None:
    monkeypatch.chdir(tmp_path)
    result = run(tmp_path, *arguments)
    assert (result.exit_code, result.stdout) == (78, "")
    assert text in result.stderr
    assert "Traceback" not in result.stderr


def test_log_option_choices_match_the_logs_module() -> None:
    assert (get_args(setup.Format), get_args(setup.Level)) == (FORMATS, LEVELS)
