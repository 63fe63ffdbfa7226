"""Tests scripts/environments.py, which creates the virtual environments of a checkout."""

import platform
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import environments


@pytest.mark.external
def test_incomplete_virtual_environment_reports_no_python_version(tmp_path):
    folder = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(folder)], check=True)
    assert environments.version_in(folder) is None
    assert environments.version_in(Path(sys.prefix)) == platform.python_version()
