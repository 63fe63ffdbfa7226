"""Starts a MariaDB or MySQL server whose data is on a small file system, which a test can fill and empty.

The file system is a tmpfs in the server's own mount namespace, so it needs no privileges and ends with the server.
"""

import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from lockd.workflows.databases import Address
from tests.support import databases
from tests.support.ports import free_port
from tests.support.servers import serving
from tests.workflows import mysql_server

_MOUNT_AND_START = 'mount -t tmpfs -o size=400m small data && cp -r initial/. data && exec "$@"'


@dataclass(frozen=True, slots=True)
class Server:
    """A running server. `data` is its data directory as other processes can reach it."""

    address: Address
    process: subprocess.Popen[bytes]
    data: Path

    def fill(self, *, leave: int) -> None:
        """Fills the disk except for this many bytes."""
        disk = os.statvfs(self.data)
        with (self.data / "ballast").open("wb") as ballast:
            os.posix_fallocate(ballast.fileno(), 0, disk.f_bavail * disk.f_frsize - leave)

    def free(self) -> None:
        (self.data / "ballast").unlink()


@contextlib.contextmanager
def running(kind: str, tmpdir_bytes: int = 0) -> Iterator[Server]:
    """Yields a new server of the kind `mariadb`, `mysql57` or `mysql8`, on which root has no password.

    With `tmpdir_bytes`, its temporary files are on another file system of that size.
    """
    port = free_port()

    def answers() -> bool:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1) as connection:
            return bool(connection.recv(1))
        return False

    with databases.scratch_folder("small-disk-") as folder:
        Path(folder, "tmp").mkdir()
        common = ["--no-defaults", f"--tmpdir={folder}/tmp", "--user=root", "--innodb-flush-log-at-trx-commit=0"]
        if kind == "mariadb":
            program = shutil.which("mariadbd", path="/usr/sbin:/usr/bin") or "mariadbd"
            common += ["--innodb-log-file-size=16M", "--debug-no-sync"]
            Path(folder, "initial").symlink_to(databases.initial_mariadb_data())
        else:
            path = mysql_server.PROGRAM if kind == "mysql8" else mysql_server.PROGRAM_57
            program = str(path)
            common += ["--performance-schema=OFF", "--loose-mysqlx=OFF", "--innodb-flush-method=nosync"]
            common += [f"--lc-messages-dir={path.parents[1]}/share/mysql"] if kind == "mysql57" else []
            install = [program, *common, "--initialize-insecure", f"--datadir={folder}/initial"]
            subprocess.run(["unshare", "-r", *install], check=True, capture_output=True)
        Path(folder, "data").mkdir()
        command = [program, *common, f"--datadir={folder}/data", f"--socket={folder}/s"]
        command += ["--bind-address=127.0.0.1", f"--port={port}"]
        script = _MOUNT_AND_START
        if tmpdir_bytes:
            script = f"mount -t tmpfs -o size={tmpdir_bytes} small tmp && {script}"
        with serving(["unshare", "-rm", "sh", "-c", script, "sh", *command], Path(folder), answers) as process:
            address = Address.of_location(f"mysql://root@127.0.0.1:{port}/")
            yield Server(address, process, Path(f"/proc/{process.pid}/root{folder}/data"))
