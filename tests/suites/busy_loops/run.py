"""Checks that batch programs keep their locks although their loops starve other threads of the GIL.

Run it with `make suite NAME=busy-loops`, on an idle machine with at least two cores. Other load interrupts the loops,
and so hides the fault. The suite therefore fails if other processes were busy during a case, or if a program without a
renewal process renews in time. It installs its Pythons and libraries into build/busy-loops.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

import psutil

from scripts import environments
from tests.packaging.clients.nodes import http_endpoint, running
from tests.suites.busy_loops.programs import LONG_CALLS, PROGRAMS
from tests.support.cluster import ROOT, Cluster
from tests.support.eventually import TIMEOUT_S, sleep_in_real_time

LATE_SHARE_MAX = 1 / 3
"""A renewal that is late by this share of the TTL suspends its lease. The renewal process begins at half of that."""
BREAK_HEARD_WITHIN_S = 2.0
OTHER_LOAD_MAX = 0.15
"""Other processes may use this share of one core."""

ITEMS = [f"{ms:g} ms" for ms in (0.01, 0.02, 0.04, 0.07, 0.1, 0.2, 0.5, 1.6, 4, 10)]
CLIENTS = ("blocking", "asyncio", "single file")
LIBRARIES = ("celery", "debugpy", "django", "pandas", "tqdm")
THIS_PYTHON = "{}.{}".format(*sys.version_info)


@dataclass(frozen=True)
class Case:
    """One run of a program. With `threads`, a pool of that size does the work while the main thread has the lock."""

    program: str
    client: str = "blocking"
    python: str = THIS_PYTHON
    threads: int = 0
    idle_threads: int = 0
    clients: int = 1
    ttl: float = 3
    seconds: float = 3.5
    has_tls: bool = False
    is_broken: bool = False
    renews_alone: bool = False

    def __str__(self) -> str:
        details = {
            f"{self.clients} clients": self.clients > 1,
            f"pool of {self.threads}": self.threads,
            f"{self.idle_threads} idle threads": self.idle_threads,
            "TLS": self.has_tls,
            "broken": self.is_broken,
        }
        chosen = [detail for detail, applies in details.items() if applies]
        return ", ".join([f"Python {self.python}", self.client, self.program, f"TTL {self.ttl:g}", *chosen])


CONTROL = Case("1.6 ms", renews_alone=True)


def cases() -> Iterator[Case]:
    for items in ITEMS:
        yield from (Case(items, client) for client in CLIENTS)
    for program in PROGRAMS:
        yield from (Case(program, threads=threads) for threads in (0, 1))
    for items in ("0.04 ms", "1.6 ms"):
        yield from (Case(items, client, threads=1, has_tls=True) for client in CLIENTS)
    yield from (Case(program) for program in LONG_CALLS)
    yield Case("pandas sort", "single file")
    yield Case("downloads", threads=200, seconds=8)
    yield Case("0.04 ms", threads=4)
    for client in ("blocking", "single file"):
        yield from (Case(items, client, idle_threads=64) for items in ("0.04 ms", "1.6 ms"))
        yield Case("0.04 ms", client, threads=16)
        yield Case("downloads", client, threads=64, seconds=8)
    yield Case("0.2 ms", idle_threads=64, ttl=3600, seconds=12, is_broken=True)
    yield Case("10 ms", threads=4, clients=100, ttl=6, seconds=7, has_tls=True)
    yield from (Case(items, ttl=3600, seconds=12, is_broken=True) for items in ("0.1 ms", "0.2 ms", "0.3 ms", "1.6 ms"))

    supported = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyclient" / "pyproject.toml").read_text())
    for python in (supported[0], supported[-1]):
        for items in ("0.01 ms", "0.04 ms", "1.6 ms"):
            yield from (Case(items, client, python, has_tls=True) for client in ("blocking", "single file"))
        yield from (Case(program, python=python) for program in ("logging", "pandas", "django"))


def install(version: str) -> str:
    """Returns an interpreter of this version that has the client and the programs' libraries."""
    python = environments.make(ROOT / "build" / "busy-loops" / version, environments.find_python(version))
    subprocess.run([python, *environments.PIP, "--editable", ROOT / "pyclient", *LIBRARIES], check=True)
    return python


def busy_seconds() -> float:
    """Returns the CPU time that processes outside this suite have used, plus a constant."""
    machine = psutil.cpu_times()
    own = [process.cpu_times() for process in (psutil.Process(), *psutil.Process().children(recursive=True))]
    ours = sum(each.user + each.system + each.children_user + each.children_system for each in own)
    return float(machine.user + machine.nice + machine.system - ours)


def measure(case: Case, python: str, cluster: Cluster) -> float:
    """Returns how late the latest renewal was, or how long the holder took to hear of a break."""
    [endpoint] = cluster.endpoints()
    environment = cluster.environment() | {
        "LOCKD_ENDPOINTS": endpoint,
        "PYTHONPATH": os.pathsep.join(map(str, (ROOT, ROOT / "packaging" / "clients" / "python"))),
    }
    if case.renews_alone:
        environment["LOCKD_RENEWAL_PROCESS"] = "0"
    if case.has_tls:
        environment["LOCKD_CACERT"] = str(cluster.secured.authority.ca)
        environment["LOCKD_TOKEN"] = cluster.secured.secret("admin")
    name = os.urandom(4).hex()
    argument = json.dumps({**asdict(case), "name": name, "http_endpoint": http_endpoint(endpoint)})

    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile("w+") as errors:
        command = [python, "-m", "tests.suites.busy_loops.holder", argument]
        with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=errors) as holder:
            assert holder.stdout is not None
            try:
                broken_at = 0.0
                if holder.stdout.readline() and case.is_broken:
                    broken_at = break_lock(cluster, f"{name}/0")
                result = holder.stdout.readline()
                holder.wait(TIMEOUT_S)
            finally:
                holder.kill()
        errors.seek(0)
        if not result:
            raise RuntimeError(f"{case} failed:\n{errors.read()}")
    figures = json.loads(result)
    return float((figures["lost_at"] or time.monotonic()) - broken_at if case.is_broken else figures["late"])


def break_lock(cluster: Cluster, name: str) -> float:
    """Breaks a lock once its holder is at work, and returns the time just before that."""
    with cluster.client() as client:
        [holder] = client.holders(name)
        sleep_in_real_time(0.5)
        began = time.monotonic()
        client.break_hold(holder.token, reason="test", stop_within=10)
    return began


def check(case: Case, python: str, cluster: Cluster) -> bool:
    """Runs a case, prints its result, and returns whether it passed."""
    began, busy_before = time.monotonic(), busy_seconds()
    seconds = measure(case, python, cluster)
    other_load = (busy_seconds() - busy_before) / (time.monotonic() - began)

    late_max = LATE_SHARE_MAX * case.ttl
    if other_load > OTHER_LOAD_MAX:
        problem = f"other processes used {other_load:.0%} of a core"
    elif case is CONTROL:
        problem = "this machine hides the fault" if seconds < late_max else ""
    else:
        problem = "too late" if seconds >= (BREAK_HEARD_WITHIN_S if case.is_broken else late_max) else ""
    title = "control, without a renewal process" if case is CONTROL else case
    print(f"{seconds:5.2f} s  {title}{f': FAILED, {problem}' if problem else ''}", flush=True)
    return not problem


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", metavar="REGEX", help="run the control and the cases whose lines match")
    arguments = parser.parse_args()
    chosen = [CONTROL, *(case for case in cases() if re.search(arguments.only, str(case)))]
    pythons = {version: install(version) for version in {case.python for case in chosen}}

    with (
        tempfile.TemporaryDirectory(prefix="lockd-busy-loops-") as folder,
        running(Path(folder, "plain"), size=1) as plain,
        running(Path(folder, "secure"), size=1, tls="none") as secure,
    ):
        failures = [case for case in chosen if not check(case, pythons[case.python], secure if case.has_tls else plain)]
    print(f"{len(chosen) - len(failures)} of {len(chosen)} cases passed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
