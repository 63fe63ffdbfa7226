"""Checks the pipeline's Perl modules with Perl::Critic, which needs no eHive."""

import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.needs("perlcritic")


@pytest.mark.skipif(not shutil.which("perlcritic"), reason="perlcritic is not installed")
def test_perl_modules_pass_perlcritic():
    done = subprocess.run(
        ["perlcritic", "--noprofile", "--harsh", Path(__file__).parent], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
