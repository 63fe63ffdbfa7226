"""Makes loopback behave like a long network, and the local disk like a slow one."""

import asyncio
import contextlib
import json
import os
import selectors
import subprocess
import sys
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from pathlib import Path

from tests.support.eventually import eventually
from tests.support.ports import free_port

HOST = "127.0.0.1"
CHUNK_BYTES = 65536
ATTACH_POLL_S = 0.005

HANG_MS = 600_000
"""A sync that is delayed by this much hangs until the end of the block."""

THREAD_STARTS = "set_robust_list,sigaltstack"
"""New threads of C and Go programs make these system calls. strace stops a thread at every system call until it has
made a traced one, so tracing these lets the threads that never sync run at full speed.
"""


def _strace(sync_ms: int) -> list[str]:
    inject = f"inject=fsync,fdatasync:delay_exit={1000 * sync_ms}"
    return ["strace", "-f", "-qq", "-o", os.devnull, "-e", f"trace=fsync,fdatasync,{THREAD_STARTS}", "-e", inject]


def with_slow_syncs(sync_ms: int) -> list[str]:
    """Returns a wrapper command that makes each sync of a program take `sync_ms` longer."""
    return [*_strace(sync_ms), "-D", "--seccomp-bpf"] if sync_ms else []


@contextlib.contextmanager
def slow_syncs(pids: Collection[int], sync_ms: int) -> Iterator[None]:
    """Makes each sync of these running processes take `sync_ms` longer. The end of the block cuts that delay short.

    This needs permission to trace the processes, and also slows their other system calls a little.
    """
    with _running([*_strace(sync_ms), *(f"--attach={pid}" for pid in pids)]) as strace:
        eventually(lambda: strace.poll() is not None or all(map(_is_traced, pids)), every_s=ATTACH_POLL_S)
        yield


def _is_traced(pid: int) -> bool:
    return "TracerPid:\t0\n" not in Path(f"/proc/{pid}/status").read_text()


@contextlib.contextmanager
def slow_network(ports: Iterable[int], round_trip_ms: int) -> Iterator[dict[int, int]]:
    """Adds a delay to all connections to these ports. Yields, for each port, where its server must listen."""
    if not round_trip_ms:
        yield {port: port for port in ports}
        return
    behind = {port: free_port() for port in ports}
    with _running([sys.executable, "-m", "bench.delays", json.dumps([round_trip_ms / 2000, list(behind.items())])]):
        yield behind


@contextlib.contextmanager
def _running(command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program during the block. Raises RuntimeError if it ended early, because its delay was then missing."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True) as process:
        try:
            yield process
            if process.poll() is not None:
                raise RuntimeError(f"{' '.join(command)} ended early, with exit code {process.returncode}")
        finally:
            process.kill()


async def _forward(source: asyncio.StreamReader, sink: asyncio.StreamWriter, delay_s: float) -> None:
    """Delivers each chunk `delay_s` after it arrived. As on a real network, several can be in transit at once."""

    def deliver(data: bytes) -> None:
        if not sink.is_closing():
            sink.write(data)

    with contextlib.suppress(OSError):
        while data := await source.read(CHUNK_BYTES):
            asyncio.get_running_loop().call_later(delay_s, deliver, data)
    await asyncio.sleep(delay_s)
    sink.close()


async def _serve(delay_s: float, routes: list[tuple[int, int]]) -> None:
    async def connect(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(HOST, port)
            await asyncio.gather(_forward(reader, far_writer, delay_s), _forward(far_reader, writer, delay_s))

    servers = [await asyncio.start_server(partial(connect, behind), HOST, port) for port, behind in routes]
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    # The default selector, epoll, would round each delay up to a whole millisecond.
    asyncio.SelectorEventLoop(selectors.SelectSelector()).run_until_complete(_serve(*json.loads(sys.argv[1])))
