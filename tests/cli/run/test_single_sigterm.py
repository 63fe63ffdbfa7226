"""Checks that `lockd run --single-sigterm` gives its command one SIGTERM, whichever processes the sender signals."""

import signal
import sys

import psutil
import pytest

from lockd.supervision.witness import SPREAD_S
from tests.cli.shell import finish
from tests.support.eventually import sleep_in_real_time

pytestmark = [pytest.mark.linux, pytest.mark.slow]

PRINTS_SIGNALS = """
import signal
numbers = {signal.SIGTERM, signal.SIGWINCH, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("ready", flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGUSR1:
    print(number.name, flush=True)
"""


def start(sh, options=""):
    (sh.folder / "program.py").write_text(PRINTS_SIGNALS)
    process = sh.start(f"exec lockd run a --single-sigterm {options} -- {sys.executable} program.py")
    assert process.stdout.readline() == "ready\n"
    return process


def assert_nothing_more_is_forwarded(process):
    sleep_in_real_time(2 * SPREAD_S)
    process.send_signal(signal.SIGWINCH)
    assert process.stdout.readline() == "SIGWINCH\n"


def end(process):
    process.send_signal(signal.SIGUSR1)
    return finish(process)[:2]


@pytest.mark.parametrize("options", ["", "--forward-to command"])
def test_only_the_first_sigterm_is_forwarded(sh, options):
    process = start(sh, options)
    process.terminate()
    assert process.stdout.readline() == "SIGTERM\n"
    process.terminate()
    assert_nothing_more_is_forwarded(process)
    assert end(process) == (0, "")


@pytest.mark.parametrize(("options", "code"), [("", 0), ("--forward-to command", 0), ("--once v1", 143)])
def test_sigterm_is_not_forwarded_if_the_sender_has_signalled_every_process(sh, options, code):
    process = start(sh, options)
    for each in psutil.Process(process.pid).children(recursive=True):
        each.terminate()
    assert process.stdout.readline() == "SIGTERM\n"
    process.terminate()
    assert_nothing_more_is_forwarded(process)
    assert end(process) == (code, "")


def test_nested_run_does_not_repeat_the_sigterm_that_the_enclosing_run_sends_to_all_its_work(sh):
    process = start(sh, "-- lockd run b --single-sigterm")
    process.terminate()
    assert process.stdout.readline() == "SIGTERM\n"
    assert_nothing_more_is_forwarded(process)
    assert end(process) == (0, "")


def test_sigterm_is_forwarded_if_the_witness_is_dead(sh):
    process = start(sh)
    (witness,) = [each for each in psutil.Process(process.pid).children() if each.name().startswith("witness")]
    witness.kill()
    process.terminate()
    assert process.stdout.readline() == "SIGTERM\n"
    assert end(process) == (0, "")
