"""Runs `lockd` in a test's subprocess. It imports little, because hundreds of tests start it."""

import faulthandler
import os
import signal

ASKED = signal.SIGTRAP  # No program under test handles this signal.
FILE = "LOCKD_TEST_STACKS"


def main() -> None:
    if FILE in os.environ:  # It is popped, so the command of `lockd run` does not inherit it.
        faulthandler.register(ASKED, open(os.environ.pop(FILE), "w"))  # noqa: SIM115  # must stay open
    from lockd.cli import main as lockd

    lockd()
