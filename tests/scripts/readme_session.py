"""Follows README.md with an installed lockd: starts a node, types the page's commands, and its lines of Python. Then it
starts the node again, which has to know what was locked. It also types the commands in the first section of
docs/inspecting.md and the interpreter session in docs/migrating.md.

    python3 -m tests.scripts.readme_session ENVIRONMENT

ENVIRONMENT: a folder with bin/lockd and bin/python. The node listens on the usual ports, which have to be free. This
program itself needs no package.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.support.eventually import TIMEOUT_S, eventually

ROOT = Path(__file__).resolve().parents[2]
FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^(?:\$ |\.venv/bin/)?(lockd (?!serve).*?)(?: +#.*)?$", re.MULTILINE)
HELD = "nightly-report"  # what the page's commands ask for
HOLDS = re.compile(r"lockd run (\S+) -- sleep")

PYTHON = """
import doctest, sys
session, code = sys.argv[1:]
test = doctest.DocTestParser().get_doctest(session, {}, "migrating.md", "migrating.md", 0)
failed, tried = doctest.DocTestRunner().run(test, clear_globs=False)
assert tried and not failed
tokens = []
exec(code, {"print": lambda _, token: tokens.append(token)})
assert len(tokens) == 1 and tokens[0] > 0
test.globs["lockd_client"].close()
"""


def commands(page: str) -> list[str]:
    """Returns the shell commands that a reader of the page would type, except those that start nodes."""
    found = [command for _, text in FENCED.findall(page) for command in COMMAND.findall(text)]
    return list(dict.fromkeys(found))


def code(page: str) -> tuple[str, str]:
    """Returns the interpreter session of docs/migrating.md and the Python example of the page."""
    migrating = (ROOT / "docs" / "migrating.md").read_text()
    (session,) = [text for _, text in FENCED.findall(migrating) if text.startswith(">>> ")]
    (program,) = [text for language, text in FENCED.findall(page) if language == "python"]
    return session, program


class Reader:
    def __init__(self, programs: Path, home: Path) -> None:
        self._programs, self._home = programs, home
        self._env = {"HOME": str(home), "PATH": f"{programs}:{os.environ['PATH']}", "LANG": "C.UTF-8"}
        self._env["LOCKD_CONFIG"] = os.devnull
        self._going_on: list[subprocess.Popen[bytes]] = []

    def start(self, command: str) -> None:
        """Starts a command that keeps running, as if in a terminal of its own."""
        with (self._home / "shown").open("ab") as shown:
            self._going_on.append(
                subprocess.Popen(shlex.split(command), env=self._env, cwd=self._home, stdout=shown, stderr=shown)
            )

    def serve(self) -> None:
        self.start("lockd serve")
        self.type(f"lockd status --wait {TIMEOUT_S}")

    def type(self, command: str) -> str:
        return self._run(shlex.split(command))

    def sees_held(self, name: str) -> bool:
        return name in self.type("lockd list")

    def run_python(self, *arguments: str) -> None:
        self._run([str(self._programs / "python"), "-c", *arguments])

    def _run(self, command: list[str]) -> str:
        done = subprocess.run(command, env=self._env, cwd=self._home, capture_output=True, text=True)
        assert done.returncode == 0, f"$ {' '.join(command)}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def stop_all(self) -> None:
        """Stops the running commands in reverse order, so that the node stops last."""
        while self._going_on:
            process = self._going_on.pop()
            process.terminate()
            process.wait(TIMEOUT_S)


def follow(programs: Path) -> None:
    inspecting = (ROOT / "docs" / "inspecting.md").read_text().split("\n## ")[1]
    page = (ROOT / "README.md").read_text() + inspecting
    with tempfile.TemporaryDirectory(prefix="lockd-reader-") as home:
        reader = Reader(programs, Path(home))
        try:
            reader.serve()
            for command in (f"lockd run {HELD} -- sleep 60", *commands(page)):
                if found := HOLDS.match(command):
                    reader.start(command)
                    eventually(partial(reader.sees_held, found[1]))
                else:
                    sys.stdout.write(f"$ {command}\n{reader.type(command)}")
            reader.run_python(PYTHON, *code(page))
            token = reader.type("lockd lock kept --ttl 0")
            reader.stop_all()
            reader.serve()
            reader.type(f"lockd unlock kept --token {token}")
        finally:
            reader.stop_all()


if __name__ == "__main__":
    follow(Path(sys.argv[1]).resolve() / "bin")
