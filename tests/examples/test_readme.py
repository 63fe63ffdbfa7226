"""Runs every block of README.md, unchanged and in order, in one shell beside `make run`.

The reader has a network namespace of its own, in which the page's ports are free, and a process namespace, which ends
whatever a failure leaves running.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.suites.faults.network import OWN_NETWORK
from tests.support.eventually import TIMEOUT_S
from tests.support.reader import GRPCURL

pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.linux]

RESULTS = (
    r"backup is held by .*",
    r"working with fencing token \d+\n",
    r'\{.*"acquired": true.*\}\n',
    r".*127\.0\.0\.1:3080 +leader .*",
    r"NAME .*\ncron/backup .*T04:00 .*",
    r"no matching jobs\nno matching handovers\n",
    r".*Handover successful[^\n]*2 events sent.*hello[^\n]*\n",
    r"stopped\n",
)
"""These patterns match all that each block prints in the second terminal."""

SEPARATOR = "end-of-block"

# With an empty FOR_DEMO, make does not install anything into the environment of the tests.
TERMINALS = """
ip link set lo up
make run FOR_DEMO= > first-terminal &
until grep -qs 'Ctrl-C stops them' first-terminal; do kill -0 $!; sleep 0.2; done
bash -e -o pipefail < second-terminal 2>&1
kill -0 $!
"""


def test_every_block_of_the_readme_shows_its_result_beside_make_run(tmp_path: Path) -> None:
    path = f"{os.environ['PATH']}{os.pathsep}{GRPCURL}"
    if not shutil.which("grpcurl", path=path):
        pytest.skip("needs grpcurl: make grpcurl")
    first, *others = re.findall(r"^```\w*\n(.*?)^```$", (ROOT / "README.md").read_text(), re.M | re.S)
    assert first == "make run\n"
    for name in ("Makefile", "scripts", "cluster.example.yml"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    (tmp_path / "second-terminal").write_text(f"echo {SEPARATOR}\n".join([*others, "jobs -r\n"]))

    command = [*OWN_NETWORK, "--pid", "--kill-child", "--mount-proc", "bash", "-ec", TERMINALS]
    env = {"HOME": str(tmp_path), "TMPDIR": str(tmp_path), "PATH": path, "LANG": "C.UTF-8", "LOCKD_CONFIG": os.devnull}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=5 * TIMEOUT_S)

    assert done.returncode == 0, done.stdout + done.stderr
    *outputs, still_running = done.stdout.split(f"{SEPARATOR}\n")
    for expected, output in zip(RESULTS, outputs, strict=True):
        assert re.fullmatch(expected, output, re.S), output
    assert not still_running
    assert not re.search(r'(?i)warning|"level"|There are more', done.stdout)
    assert list(tmp_path.glob("tmp*/staging/homo_sapiens_core_100_38.db"))
