"""Starts a throw-away MySQL 8 or 5.7 server on loopback."""

import contextlib
import getpass
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from lockd.workflows.databases import Address
from tests.support.ports import free_port
from tests.support.servers import serving

PROGRAM = Path(os.environ.get("MYSQLD") or Path(__file__).parents[2] / ".mysql8" / "bin" / "mysqld")
PROGRAM_57 = Path(os.environ.get("MYSQLD57") or Path(__file__).parents[2] / ".mysql57" / "bin" / "mysqld")

_FAST = ("--innodb-flush-log-at-trx-commit=0", "--innodb-doublewrite=OFF", "--innodb-flush-method=nosync")


@contextlib.contextmanager
def running(program: Path, *options: str) -> Iterator[Address]:
    """Yields the address of a new server, on which root has no password. MySQL 8 has its binary log on."""
    port = free_port()

    def answers() -> bool:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1) as connection:
            return bool(connection.recv(1))
        return False

    with tempfile.TemporaryDirectory(prefix="mysql-") as folder:
        common = [str(program), "--no-defaults", f"--datadir={folder}/data", f"--tmpdir={folder}", *_FAST]
        common += [f"--user={getpass.getuser()}", "--performance-schema=OFF"]
        subprocess.run([*common, "--initialize-insecure"], check=True, capture_output=True)
        network = ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={folder}/s", "--loose-mysqlx=OFF"]
        with serving([*common, *network, "--sync-binlog=0", *options], Path(folder), answers):
            yield Address.of_location(f"mysql://root@127.0.0.1:{port}/")
