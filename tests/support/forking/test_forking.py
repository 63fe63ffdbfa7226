"""Tests that a forked program behaves like one that was started afresh."""

import signal
import subprocess
import sys
from typing import Any

import psutil
import pytest

from tests.support import forking
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.processes import has_ended

pytestmark = pytest.mark.linux

PIPES: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
MODULES = ["colorsys"]
PAUSES = "import os, signal; print(os.getpid(), flush=True); signal.pause()"


def fork(code, **options):
    return forking.start([sys.executable, "-c", code], MODULES, **PIPES, **options)


def result(process):
    with process:
        stdout, stderr = process.communicate("input", timeout=TIMEOUT_S)
    return process.returncode, stdout, stderr.splitlines()[-1:]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "code",
    [
        "import os, sys; print(sys.argv, sys.stdin.read(), os.getcwd(), sorted(os.environ.items()))",
        "import atexit; atexit.register(print, 'at exit'); exit(3)",
        "import os; print(os.listdir('/proc/self/fd'))",
        "import signal; print([signal.getsignal(each) for each in signal.Signals])",
        "import time; print(time.tzname)",
        "raise KeyboardInterrupt",
        "import __main__; name = 1; print(__main__.name, __package__)",
        "1 / 0",
        "exit('a message')",
        "import threading; threading.Thread(target=lambda: (threading.main_thread().join(), print('late'))).start()",
        "import os; print('lost'); os.dup2(os.open('/dev/full', os.O_WRONLY), 1)",
    ],
)
def test_forked_program_has_the_output_and_exit_code_of_a_real_start(code, tmp_path):
    options = {"cwd": tmp_path, "env": {"TZ": "JST-9"}}
    real = subprocess.Popen([sys.executable, "-c", code], **PIPES, **options)
    assert result(fork(code, **options)) == result(real)


@pytest.mark.slow
def test_program_is_forked_unless_an_option_needs_a_real_start():
    code = "import sys; print('colorsys' in sys.modules)"
    assert result(fork(code)) == (0, "True\n", [])
    assert result(fork(code, umask=0o22)) == (0, "False\n", [])


def test_program_leads_a_process_group_if_its_launcher_does():
    code = "import os; print(os.getpgrp() == os.getpid())"
    assert result(fork(code, process_group=0)) == (0, "True\n", [])
    assert result(fork(code)) == (0, "False\n", [])


def test_program_gets_the_arguments_and_streams_that_its_wrapper_adds():
    shell = ["sh", "-c", 'exec "$@" word >&2', "sh"]
    assert result(fork("import sys; print(sys.argv[1:])", under=shell)) == (0, "", ["['word']"])


@pytest.mark.slow
def test_programs_of_different_families_have_different_hash_seeds():
    assert result(fork("print(hash('a'))", env={"A": ""})) != result(fork("print(hash('a'))", env={"A": ""}, family=1))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_signal_reaches_the_program_and_becomes_the_exit_code(number):
    with fork(PAUSES) as process:
        assert int(process.stdout.readline()) == process.pid
        process.send_signal(number)
    assert process.returncode == -number


def test_program_dies_with_its_launcher():
    with subprocess.Popen([*forking.python(MODULES, {}), "-c", PAUSES], stdout=subprocess.PIPE) as launcher:
        assert launcher.stdout is not None
        program = psutil.Process(int(launcher.stdout.readline()))
        launcher.kill()
    assert eventually(lambda: has_ended(program))


TWO_WORKERS = """
import os, subprocess
from tests.support import forking
with forking.enabled():
    for _ in range(2):
        if not os.fork():
            subprocess.run([*forking.python(["colorsys"], {}), "-c", "import os; print(os.getppid())"], check=True)
            os._exit(0)
        os.wait()
"""


@pytest.mark.slow
def test_workers_share_a_server_that_ends_with_their_main_process():
    command = [sys.executable, "-W", "error", "-c", TWO_WORKERS]
    # The server has stdout open until it ends.
    code, stdout, errors = result(subprocess.Popen(command, cwd=forking.HERE.parents[2], **PIPES))
    assert (code, errors) == (0, [])
    first, second = stdout.split()
    assert first == second
