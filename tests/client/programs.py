"""Runs programs that use the client in a separate interpreter."""

import subprocess
import sys
import textwrap
from pathlib import Path

import lockd_client
from tests.client.fake_node import FakeNode
from tests.support import forking
from tests.support.eventually import TIMEOUT_S

PATH = {"PYTHONPATH": str(Path(lockd_client.__file__).parents[1]), "LOCKD_ENDPOINTS": ""}
CLIENT_MODULES = ("lockd_client.client", "lockd_client.aio_client")


def python() -> list[str]:
    """Returns a command that acts like `python`, and has imported both clients already."""
    return forking.python(CLIENT_MODULES, PATH)


def run(script: str, node: FakeNode, *, fresh: bool = False) -> str:
    """Runs a script, and returns its output.

    It must be `fresh` if it matters when it imports the client, or that the interpreter finalizes its objects.
    """
    env = PATH | {"LOCKD_ENDPOINTS": node.endpoint}
    program = [*([sys.executable] if fresh else python()), "-c", textwrap.dedent(script)]
    done = subprocess.run(program, env=env, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stderr
    return done.stdout


PATCH = {
    "gevent": "from gevent import monkey; monkey.patch_all()\nfrom gevent import spawn, sleep",
    "eventlet": "import eventlet; eventlet.monkey_patch()\nfrom eventlet import spawn, sleep",
}
