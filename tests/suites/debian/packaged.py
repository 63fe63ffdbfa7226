"""Supports the tests of the Debian packages with packages to upgrade from and to, and clients that take locks."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from lockd_client import LockdClient
from tests.compatibility.released import NEWEST, unpack
from tests.suites.debian.emulated import System, run
from tests.support.examples import blocks
from tests.support.load import Load
from tests.support.tally import Tally

ROOT = Path(__file__).resolve().parents[3]
CACHE = ROOT / ".debian"
SYSTEM = System(CACHE)
CLIENTS = 4
ROUND_EVERY_S = 2.0
"""Clients that never paused would take most of an emulated host's processor, and leave little for apt."""

JOB_HOSTS = ("install.md", "Hosts that only run jobs")

UPGRADED = (NEWEST, "44382b68")
"""The releases whose packages are upgraded: the newest, and 0.11, whose /etc/default/lockd has another text."""


def require(programs: Sequence[str], packages: str) -> None:
    """Exits with advice unless this process runs as root and finds the programs, which are in `packages`."""
    missing = [name for name in programs if shutil.which(name) is None]
    if missing or os.geteuid():
        sys.exit(f"This needs root and {', '.join(missing) or 'nothing else'}: apt-get install {packages}")


def run_isolated(module: str, *arguments: str | Path) -> int:
    """Runs a Python module with its own network, mounts and processes, and returns its exit code."""
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    return subprocess.run([*unshare, sys.executable, "-m", module, *arguments]).returncode


def inside(root: Path, script: str) -> str:
    """Runs shell commands as root in a chroot, with an empty environment, and returns their output."""
    return run("chroot", root, "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "sh", "-ec", script)


def new_chroot(folder: Path) -> Path:
    """Returns a copy of the Debian system, in which installing a package starts no service."""
    root = folder / "root"
    run("cp", "--archive", SYSTEM.root, root)
    run("mount", "--types", "proc", "proc", root / "proc")
    (root / "usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")
    (root / "usr/sbin/policy-rc.d").chmod(0o755)
    return root


def apt_install_inside(root: Path, package: Path, *others: str) -> None:
    shutil.copy(package, root / "package.deb")
    names = " ".join(["/package.deb", *others])
    inside(root, f"DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends {names} </dev/null")


def start_unit(root: Path, name: str, user: str) -> subprocess.Popen[str]:
    """Starts the command of a systemd unit in a chroot, as that unit would without options."""
    unit = (root / "lib/systemd/system" / name).read_text().replace("%i", user).replace("$LOCKD_OPTIONS", "")
    (command,) = re.findall("^ExecStart=(.*)", unit, re.MULTILINE)
    environment = ("env", "-i", "PATH=/usr/local/bin:/usr/bin:/bin", f"HOME=/home/{user}")
    as_user = ("setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups")
    return subprocess.Popen(
        ["chroot", root, *environment, *as_user, *command.split()], stdout=subprocess.PIPE, text=True
    )


def job_host_files(folder: Path) -> dict[str, bytes]:
    """Creates a token in the cluster whose files are in the folder, and returns the files that a job's host needs."""
    token = ("token", "create", "cron", "--role", "lock", "--out", folder / "cron.token")
    run(Path(sys.executable).with_name("lockd"), *token, "--cluster", folder / "cluster.yml")
    (settings,) = blocks(*JOB_HOSTS, "toml")
    return {"client.toml": settings.encode()} | {
        name: (folder / name).read_bytes() for name in ("ca.crt", "cron.token")
    }


def job_host_script(user: str) -> str:
    """Returns the manual's commands that install those files for a user. They must work under a strict umask."""
    (script,) = blocks(*JOB_HOSTS, "sh")
    return f"set -e; umask 077\n{script.replace('alice', user)}"


def newest_package(name: str) -> Path:
    """Returns the package of this name that `make deb` built last."""
    return max((ROOT / "dist").glob(f"{name}_*.deb"), key=lambda each: each.stat().st_mtime)


def released_package(name: str = "lockd", commit: str = NEWEST) -> Path:
    """Returns one of a release's two packages, which its own script builds the first time."""
    package = CACHE / f"{name}-{commit}.deb"
    if not package.exists():
        with tempfile.TemporaryDirectory(prefix="lockd-release-") as folder:
            script = unpack(commit, Path(folder)) / "scripts" / "build_deb"
            subprocess.run([sys.executable, script], check=True)
            for made in list(Path(folder, "dist").glob("*.deb")):
                shutil.move(made, CACHE / f"{made.name.partition('_')[0]}-{commit}.deb")
    return package


def next_version(package: Path, into: Path) -> Path:
    """Repacks a package with a higher version number, and returns the new file."""
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["dpkg-deb", "--raw-extract", package, folder], check=True)
        control = Path(folder, "DEBIAN", "control")
        control.write_text(re.sub(r"(?m)^(Version: .*)$", r"\1+next", control.read_text()))
        made = into / "next.deb"
        subprocess.run(["dpkg-deb", "--root-owner-group", "-Zgzip", "--build", folder, made], check=True, stdout=-3)
    return made


@contextmanager
def clients_at_work(**settings: Any) -> Iterator[Load]:
    """Runs several clients with these settings, each of which takes and releases a lock of its own."""

    def caller(client: LockdClient, name: str, tally: Tally) -> None:
        with client.lock(name, ttl=30):
            tally.calls += 2

    with ExitStack() as stack:
        clients = {f"job/{number}": stack.enter_context(LockdClient(**settings)) for number in range(CLIENTS)}
        callers = {name: partial(caller, client, name) for name, client in clients.items()}
        yield stack.enter_context(Load(callers, interval_s=ROUND_EVERY_S))
