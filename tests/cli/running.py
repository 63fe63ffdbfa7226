"""Starts and observes `lockd run` and its commands."""

import os
import signal
import sys
from pathlib import Path

import psutil
import pytest

from lockd_client.proto import lockd_pb2
from tests.cli.command import CLI_MODULES, FOLDERS
from tests.cli.stacks import MAIN
from tests.cli.terminal import Terminal
from tests.client.fake_node import FakeNode
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import eventually

ENDLESS = "while :; do sleep 0.05; done"

RENEWS_OFTEN = f"from lockd_client._engine import leases; leases.RENEWALS_PER_TTL = {4 * LONG_TTL_S}; {MAIN}"
"""A program that runs `lockd`, and renews a lease of LONG_TTL_S four times a second."""

LOSES_QUICKLY = f"from lockd.run import loss_reason; loss_reason.SEARCH_TIMEOUT_S = 0.1; {RENEWS_OFTEN}"
"""This program also gives up soon on the reason for a loss, which a fake node does not know."""


def ended_by(number: int) -> int:
    """Returns the `returncode` of a `lockd run` after a signal. It dies of SIGINT, so that scripts stop too."""
    return -number if number == signal.SIGINT else 128 + number


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def on_a_terminal(node: FakeNode, *command: str) -> Terminal:
    env = {"PYTHONPATH": FOLDERS, "LOCKD_ENDPOINTS": node.endpoint, "PATH": os.environ["PATH"], "PS1": "$ "}
    env |= {"LOCKD_CONFIG": os.devnull, "LC_ALL": "C.UTF-8", "TERM": "dumb", "HISTFILE": ""}
    return Terminal(command, env, CLI_MODULES)


def shell(node: FakeNode) -> Terminal:
    """Starts an interactive shell with job control."""
    return on_a_terminal(node, "bash", "--norc", "--noprofile", "--noediting", "-i")


def quoted(command: tuple[str, ...]) -> str:
    return " ".join(f"'{word}'" for word in command)


NOBODY = 65534


def lockd_run(script: str, *options: str) -> tuple[str, ...]:
    return run_of(("sh", "-c", script), *options)


def renewing_run(script: str, *options: str) -> tuple[str, ...]:
    """Returns a `lockd run` command that renews its lock often, with a TTL that outlasts any stall."""
    return run_of(("sh", "-c", script), "--ttl", str(LONG_TTL_S), *options, code=LOSES_QUICKLY)


def run_of(command: tuple[str, ...], *options: str, code: str = MAIN) -> tuple[str, ...]:
    return (sys.executable, "-c", code, "run", "a", *options, "--", *command)


def redirected(command: tuple[str, ...], how: str, first: str = "") -> tuple[str, ...]:
    """Returns a command that runs `command` through a shell, which applies a redirection and then execs it."""
    return ("sh", "-c", f'{first}exec "$@" {how}', "sh", *command)


def logging_to(file: Path, command: tuple[str, ...]) -> tuple[str, ...]:
    """Returns a Python command with its stderr redirected. Unlike one with `redirected()`, it can be forked."""
    python, option, code, *arguments = command
    setup = f"import os; fd = os.open({str(file)!r}, os.O_WRONLY | os.O_CREAT); os.dup2(fd, 2); os.close(fd)"
    return python, option, f"{setup}\n{code}", *arguments


def renews_from_now_on(node: FakeNode) -> bool:
    before = len(node.calls(lockd_pb2.RenewRequest))
    return eventually(lambda: len(node.calls(lockd_pb2.RenewRequest)) > before)


def of_another_user(script: str) -> tuple[str, ...]:
    """Returns a `lockd run` command that runs a script as another user, and lacks the right to signal it."""
    becomes = ("setpriv", f"--reuid={NOBODY}", "--clear-groups", "sh", "-c", script)
    return ("setpriv", "--bounding-set=-kill", *run_of(becomes, "--ttl", str(LONG_TTL_S), code=LOSES_QUICKLY))


as_root = pytest.mark.skipif(os.geteuid() != 0, reason="root alone becomes another user")

_HIDING = 'mount -t proc -o hidepid=2,gid=65533 proc /proc && exec setpriv --bounding-set=-sys_ptrace "$@"'
WITH_HIDEPID = ("unshare", "--mount", "--propagation=private", "sh", "-c", _HIDING, "sh")
"""With this prefix, root runs a command whose /proc hides the processes that the command may not debug."""
