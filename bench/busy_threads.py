"""Compares this checkout's client with that of an earlier commit in programs whose threads compete for the GIL.

Both clients use one node of this checkout, and take turns. The locks have the default TTL. Programs that only compute
are compared with themselves without a lock. A second table shows what the renewal process of an idle program takes.
"""

import asyncio
import os
import socket
import statistics
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import psutil

from bench import harness
from bench.figures import caption, table, two_digits, with_range
from bench.threaded_programs import PROGRAMS, Counter
from tests.compatibility.released import NEWEST, ROOT
from tests.support.cluster import running

GUNICORN = "gunicorn with 32 threads, saturated"
CONNECTIONS = 64
IDLE = """
import sys
from lockd_client import LockdClient
client = LockdClient()
for number in range(int(sys.argv[1])):
    client.lock(f"idle/{sys.argv[1]}/{number}").acquire()
print(flush=True)
sys.stdin.read()
"""


def rate_of_program(program: str, environment: dict[str, str], seconds: float) -> float:
    command = [sys.executable, "-m", "bench.threaded_programs", program, str(seconds)]
    return float(subprocess.check_output(command, cwd=ROOT, env=environment))


def rate_of_gunicorn(environment: dict[str, str], seconds: float) -> float:
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    options = ["--bind", f"fd://{listener.fileno()}", "--threads", "32", "--log-level", "error"]
    command = [sys.executable, "-m", "gunicorn", *options, "bench.threaded_programs:application"]
    with listener, subprocess.Popen(command, cwd=ROOT, env=environment, pass_fds=[listener.fileno()]) as server:
        try:
            asyncio.run(saturate(port, Counter(0)))  # The worker may still be starting.
            return asyncio.run(saturate(port, Counter(seconds))) / seconds
        finally:
            server.terminate()


async def saturate(port: int, counter: Counter) -> int:
    """Sends requests over many connections, and returns the number of responses."""

    async def request_in_turn() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            while counter.goes_on():
                writer.write(b"GET / HTTP/1.1\r\nHost: bench\r\n\r\n")
                response = await reader.readuntil(b"\r\n\r\n")
                assert response.startswith(b"HTTP/1.1 200"), response

    await asyncio.gather(*(request_in_turn() for _ in range(CONNECTIONS)))
    return len(counter.steps)


def rate(program: str, checkout: Path, endpoint: str, seconds: float) -> float:
    environment = os.environ | {"LOCKD_ENDPOINTS": endpoint, "PYTHONPATH": str(checkout / "pyclient")}
    if program == GUNICORN:
        return rate_of_gunicorn(environment, seconds)
    return rate_of_program(program, environment, seconds)


def idle_process(leases: int, endpoint: str, seconds: float) -> list[str]:
    """Returns the private memory and the share of a core that the renewal process of an idle program uses."""
    command, environment = [sys.executable, "-c", IDLE, str(leases)], os.environ | {"LOCKD_ENDPOINTS": endpoint}
    with psutil.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        time.sleep(3)  # The process imports the client after a second.
        [process] = program.children()
        nanoseconds = Path(f"/proc/{process.pid}/schedstat")
        before = int(nanoseconds.read_text().split()[0])
        time.sleep(seconds)
        share = (int(nanoseconds.read_text().split()[0]) - before) / 1e9 / seconds
        return [f"{leases:,}", f"{process.memory_full_info().uss / 1e6:.1f}", f"{100 * share:.3f}"]


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--baseline", metavar="COMMIT", default=NEWEST, help="default: the latest release")
    parser.add_argument("--only", metavar="TEXT", default="", help="run the programs whose titles contain this")
    parser.add_argument("--rounds", type=harness.count, default=7, help="default: 7")
    parser.add_argument("--seconds", type=harness.seconds, default=2.0, help="for each run; default: 2")
    options = parser.parse_args()

    rows = []
    with harness.workspace(options.folder) as folder, running(folder / "cluster", size=1) as cluster:
        earlier = harness.code_of(options.baseline, folder)
        [endpoint] = cluster.endpoints()
        for program in [each for each in (*PROGRAMS, GUNICORN) if options.only in each and "without" not in each]:
            is_computing = "compute" in program
            sides = [
                (program, ROOT),
                (program.replace("under", "without"), ROOT) if is_computing else (program, earlier),
            ]
            rates: list[list[float]] = [[], []]
            for number in range(options.rounds):
                for side in (0, 1) if number % 2 else (1, 0):
                    rates[side].append(rate(*sides[side], endpoint, options.seconds))
            ratios = [ours / theirs for ours, theirs in zip(*rates, strict=True)]
            rows.append([program, *(two_digits(statistics.median(each)) for each in rates), with_range(ratios, 2)])

        print(
            table(["steps per second", "this checkout", f"{options.baseline}, or no lock", "ratio"], rows), end="\n\n"
        )
        if not options.only:
            idle = [idle_process(leases, endpoint, 10 * options.seconds) for leases in (1, 10_000)]
            print(table(["leases of an idle program", "private MB", "% of a core"], idle), end="\n\n")
        print(caption("busy-threads", " ".join(sys.argv[1:]), folder))


if __name__ == "__main__":
    main()
