"""docs/tutorial.md, followed line by line in a fresh environment.

The reader has a network of its own, in which the ports of the page are free. So nothing is fetched there: pip installs
lockd into the new environment, and what lockd needs is found in that of the tests.
"""

import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.suites.faults.network import OWN_NETWORK

WITHOUT_A_NETWORK = {"PIP_NO_INDEX": "1", "PIP_NO_DEPS": "1", "PIP_NO_BUILD_ISOLATION": "false"}
PYTHON3 = """\
#!/bin/sh
# Makes the reader's environment, and lets it find what lockd needs.
"{python}" "$@" || exit
for packages in venv/lib/python*/site-packages; do echo "{others}" >"$packages/others.pth"; done
"""


@pytest.mark.long("follows a whole guide")
@pytest.mark.external
def test_tutorial_commands_produce_the_documented_output(tmp_path: Path) -> None:
    python3 = tmp_path / "bin" / "python3"
    python3.parent.mkdir()
    python3.write_text(PYTHON3.format(python=sys.executable, others=sysconfig.get_path("purelib")))
    python3.chmod(0o755)
    home = tmp_path / "home"
    home.mkdir()
    own_files = [home / "mine.log", home / ".local" / "share" / "lockd" / "another-node"]
    for file in own_files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    env = {**os.environ, **WITHOUT_A_NETWORK, "HOME": str(home), "PYTHONPATH": str(ROOT)}
    env["PATH"] = f"{python3.parent}{os.pathsep}{os.environ['PATH']}"
    reader = f"ip link set lo up && exec {sys.executable} -m tests.docs.tutorial.follow {ROOT}"
    done = subprocess.run([*OWN_NETWORK, "sh", "-c", reader], env=env, cwd=home, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(file.exists() for file in own_files), "the clean-up deleted files of the reader"
    assert [path.name for path in home.glob("[!.]*")] == ["mine.log"]
    assert list(own_files[1].parent.iterdir()) == [own_files[1]]
