"""Tests how scripts/demo ends early. CI runs the whole of it with `make demo`."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.eventually import TIMEOUT_S
from tests.support.examples import EXAMPLES

pytestmark = pytest.mark.long("runs the demo again")

DEMO = str(EXAMPLES.parent / "scripts" / "demo")


@pytest.fixture
def demo(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """Runs the demo until it has started its nodes."""
    command = [sys.executable, DEMO, "--stay"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as demo:
        try:
            assert demo.stdout is not None
            assert "$ lockd status --wait\n" in demo.stdout
            yield demo
        finally:
            demo.terminate()


def test_interrupted_demo_leaves_no_process_and_no_file(demo: subprocess.Popen[str], tmp_path: Path) -> None:
    children = psutil.Process(demo.pid).children()
    assert len(children) >= 3
    demo.send_signal(signal.SIGINT)
    demo.communicate(timeout=TIMEOUT_S)
    assert not [each for each in children if each.is_running()]
    assert not list(tmp_path.glob("lockd-demo-*"))


def test_demo_fails_and_keeps_its_logs_if_lockd_fails(tmp_path: Path) -> None:
    (tmp_path / "python").symlink_to(Path(sys.executable).resolve())  # The demo runs the lockd beside its Python.
    (tmp_path / "lockd").write_text("#!/bin/sh\nexit 3\n")
    (tmp_path / "lockd").chmod(0o755)
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    done = subprocess.run([tmp_path / "python", DEMO], env=environment, capture_output=True, text=True)
    assert done.returncode == 1
    assert "exited with 3" in done.stderr
    (folder,) = tmp_path.glob("lockd-demo-*")
    assert f"The logs are in {folder}." in done.stderr
