"""Runs a release's tests against today's code: `python -m tests.compatibility.old_tests COMMIT [PYTEST ARGUMENTS]`.

A person has to judge the results. A failure may be a break, an announced change, or a test of changed internals.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.compatibility.released import ROOT, unpack

TODAYS = ("lockd", "pyclient/lockd_client")
UNTRACKED = (".git", ".mysql57", ".mysql8", ".python38", ".grpcurl")
"""Some tests need git's history, or the programs that the Makefile installs."""
RUNNER = "tests/support/isolation"
"""The release's tests run with today's plugin, which provides --jobs."""


def main(commit: str, *arguments: str) -> int:
    with tempfile.TemporaryDirectory() as name:
        folder = unpack(commit, Path(name), ".", *(f":(exclude){each}" for each in TODAYS))
        for each in (*TODAYS, *UNTRACKED):
            (folder / each).symlink_to(ROOT / each)
        shutil.copytree(ROOT / RUNNER, folder / RUNNER, dirs_exist_ok=True)
        tests = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-p", RUNNER.replace("/", "."), *arguments]
        return subprocess.run(tests, cwd=folder).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
