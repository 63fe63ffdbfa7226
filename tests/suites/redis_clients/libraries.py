"""Installs unchanged Redis lock libraries, and runs each in a driver process that a test controls.

A driver takes the library's variant, `direct` or `sentinel`, and the ports on loopback as arguments. It speaks the
protocol of `JsonProcess`. Each request names a `client`, which has its own connection and one lock object:

    new(names, ttl, db)   Replaces the lock object. `ttl` is in milliseconds, or null for a lock that never expires.
    acquire()             Tries once, and returns whether it got the lock.
    release()             Releases the lock.
    extend(ttl)           Sets the time that is left, and returns whether that succeeded.

Some libraries have more calls. An exception is returned as `{"error": its class, "message": its text}`.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.support.eventually import TIMEOUT_S
from tests.support.json_process import ROOT, JsonProcess

HERE = Path(__file__).parent
NODE = HERE / "node"
INSTALLED = ROOT / "build" / "redis-clients"
LARAVEL = Path("/usr/share/php/Illuminate")


class Missing(Exception):
    """A program that a library needs is not installed. The message names it."""


def _install(target: Path, command: Callable[[Path], Sequence[str | Path]], inner: str) -> None:
    """Runs an installer in a new folder, and moves its `inner` folder to `target`. Parallel tests never see a part."""
    if target.exists():
        return
    INSTALLED.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=INSTALLED) as folder:
        done = subprocess.run(command(Path(folder)), cwd=folder, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        try:
            Path(folder, inner).rename(target)
        except OSError:
            if not target.exists():
                raise


def python(*requirements: str) -> list[str]:
    """Returns the command for a Python that can import `tests`, and has these packages ahead of the environment's."""
    if not requirements:
        return ["env", f"PYTHONPATH={ROOT}", sys.executable]
    target = INSTALLED / "+".join(requirements)
    options = "--quiet", "--no-deps", "--use-pep517", "--target", "site"
    _install(target, lambda _: [sys.executable, "-m", "pip", "install", *options, *requirements], "site")
    return ["env", f"PYTHONPATH={target}{os.pathsep}{ROOT}", sys.executable]


def redis_py(version: str = "") -> list[str]:
    """Returns the command for a Python with this version of redis-py, by default that of the environment."""
    return python(f"redis=={version}") if version else python()


def node() -> list[str]:
    """Returns the command for Node, after installing the libraries in node/package.json."""
    if not (shutil.which("node") and shutil.which("npm")):
        raise Missing("Node and npm")

    def npm_ci(folder: Path) -> list[str]:
        for file in NODE.glob("package*.json"):
            shutil.copy(file, folder)
        return ["npm", "ci", "--no-audit", "--no-fund", "--prefer-offline"]

    _install(NODE / "node_modules", npm_ci, "node_modules")
    return ["node"]


def php() -> list[str]:
    if not (
        shutil.which("php") and all((LARAVEL / part).exists() for part in ("Cache", "Config", "Foundation", "Redis"))
    ):
        raise Missing("PHP with the Debian packages of Laravel that .ci/run lists")
    return ["php"]


def ruby() -> list[str]:
    if not shutil.which("ruby") or subprocess.run(["ruby", "-rredis", "-e", ""], capture_output=True).returncode:
        raise Missing("Debian's ruby-redis")
    return ["ruby"]


@dataclass(frozen=True)
class Library:
    """A lock library, with the calls that its driver offers besides `new`, `acquire` and `release`."""

    interpreter: Callable[[], list[str]]
    driver: Path
    variant: str
    calls: tuple[str, ...]
    names_max: int = 1
    needs_ttl: bool = False
    checks_value: bool = True
    """False if a holder that is late ends its successor's lock, in Redis as in lockd."""

    def start(self, *ports: int, sentinel: bool = False) -> JsonProcess:
        arguments = [self.variant, "sentinel" if sentinel else "direct", *map(str, ports)]
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        command = [*self.interpreter(), str(self.driver), *arguments]
        return JsonProcess(command, environment=environment, within=2 * TIMEOUT_S)


def _redis_py(version: str, variant: str) -> Library:
    calls = ("extend", "add", "reacquire", "locked", "owned", "acquire_as")
    return Library(partial(redis_py, version), HERE / "driver.py", variant, calls)


LIBRARIES = {
    "redis-py 3.5.3": _redis_py("3.5.3", "blocking"),
    "redis-py 5.2.1": _redis_py("5.2.1", "blocking"),
    "redis-py 5.2.1 asyncio": _redis_py("5.2.1", "asyncio"),
    "redis-py newest": _redis_py("", "blocking"),
    "redis-py newest asyncio": _redis_py("", "asyncio"),
    "SET NX with DEL": Library(
        redis_py, HERE / "driver.py", "unchecked", ("extend",), needs_ttl=True, checks_value=False
    ),
    "redlock 4.2": Library(node, NODE / "driver.js", "redlock4", ("extend",), names_max=3, needs_ttl=True),
    "redlock 5": Library(node, NODE / "driver.js", "redlock5", ("extend",), names_max=3, needs_ttl=True),
    "redis-semaphore": Library(node, NODE / "driver.js", "semaphore", ("extend",), needs_ttl=True),
    "Laravel with phpredis": Library(php, HERE / "driver.php", "phpredis", ("owned", "restore", "force", "run")),
    "Laravel with Predis": Library(php, HERE / "driver.php", "predis", ("owned", "restore", "force", "run")),
}

PREFIX = "mutex:"
"""redis-semaphore adds this to each name, so the names that all libraries share must start with it."""
