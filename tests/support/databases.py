"""Runs temporary PostgreSQL and MariaDB servers.

Each server has a folder of its own, and listens only on a Unix socket there unless it is given a port.
"""

import contextlib
import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from sqlalchemy import create_engine, text
from sqlalchemy.engine import make_url
from sqlalchemy.exc import OperationalError
from sqlalchemy.pool import NullPool

from tests.support.once import made_once
from tests.support.servers import serving

POSTGRESQL = sorted(Path("/usr/lib/postgresql").glob("*/bin"))  # Debian installs it here, outside PATH.

MARIADB_FAST = ("--debug-no-sync", "--innodb-flush-log-at-trx-commit=0")
"""These options of MariaDB avoid disk syncs, since a test's data need not survive a crash."""

MEMORY = "/dev/shm"
MEMORY_FREE_MIN = 4 << 30


def scratch_folder(prefix: str) -> tempfile.TemporaryDirectory[str]:
    """Returns a temporary folder for databases, which spend most of a test's time creating, syncing and deleting files.

    Under pytest it is in memory, if the system has room there and allows programs. A benchmark's stays on disk.
    """
    return tempfile.TemporaryDirectory(prefix=prefix, dir=MEMORY if _can_use_memory() else None)


def _can_use_memory() -> bool:
    if "PYTEST_VERSION" not in os.environ or sys.platform != "linux" or not os.access(MEMORY, os.W_OK):
        return False
    system = os.statvfs(MEMORY)
    return system.f_bavail * system.f_frsize >= MEMORY_FREE_MIN and not system.f_flag & os.ST_NOEXEC


@contextlib.contextmanager
def postgresql() -> Iterator[str]:
    """Runs a PostgreSQL server, and yields the SQLAlchemy URL of an empty database."""
    initdb = shutil.which("initdb", path=os.pathsep.join([os.environ["PATH"], *map(str, POSTGRESQL)]))
    assert initdb, "PostgreSQL is not installed (apt-get install postgresql)"
    with scratch_folder("postgresql-") as folder:
        data, as_user = f"{folder}/data", _not_root(folder)
        create = [initdb, "-D", data, "-U", "lockd", "-A", "trust", "--no-sync", "-E", "UTF8", "--locale=C.UTF-8"]
        _run([*as_user, *create], folder)
        server = [*as_user, str(Path(initdb).with_name("postgres")), "-D", data, "-k", folder]
        server += ["-c", "listen_addresses=", "-c", "fsync=off"]
        url = f"postgresql+psycopg://lockd@/postgres?host={folder}"
        with _serving(server, folder, f"{folder}/.s.PGSQL.5432", url):
            yield url


@contextlib.contextmanager
def pgbouncer(server: str, port: int = 0) -> Iterator[str]:
    """Runs PgBouncer in transaction mode in front of a server from postgresql(), and yields the URL through it.

    With a `port`, it also listens on loopback.
    """
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    assert program, "PgBouncer is not installed (apt-get install pgbouncer)"
    number = port or 5432  # It is part of the Unix socket's name.
    with tempfile.TemporaryDirectory(prefix="pgbouncer-") as folder:
        Path(folder, "pgbouncer.ini").write_text(
            f"[databases]\n* = host={make_url(server).query['host']} user=lockd\n"
            f"[pgbouncer]\nunix_socket_dir = {folder}\nlisten_port = {number}\nauth_type = any\n"
            f"listen_addr = {'127.0.0.1' if port else ''}\n"
            "pool_mode = transaction\nserver_round_robin = 1\n"
        )
        url = str(make_url(server).set(port=number).update_query_dict({"host": folder}))
        command = [*_not_root(folder), program, f"{folder}/pgbouncer.ini"]
        with _serving(command, folder, f"{folder}/.s.PGSQL.{number}", url, signal.SIGKILL):
            yield url


@contextlib.contextmanager
def mariadb(port: int = 0, *options: str, is_unprivileged: bool = False) -> Iterator[str]:
    """Runs a MariaDB server, and yields the SQLAlchemy URL of an empty database.

    With a `port`, the server also listens on loopback, where root has no password either. `options` are passed to the
    server. If it `is_unprivileged`, it does not run as root even if the tests do.
    """
    server = shutil.which("mariadbd", path="/usr/sbin:/usr/bin")
    assert server, "MariaDB is not installed (apt-get install mariadb-server)"
    with scratch_folder("mariadb-") as folder:
        shutil.copytree(initial_mariadb_data(), f"{folder}/data")
        as_user = _not_root(folder) if is_unprivileged else []
        command = [*as_user, server, *_mariadb_options(folder), f"--socket={folder}/s", f"--pid-file={folder}/pid"]
        command += ["--bind-address=127.0.0.1", f"--port={port}"] if port else ["--skip-networking"]
        # Unless TLS is disabled, PyMySQL loads the system's CA certificates for each connection, which takes 40 ms.
        url = f"mysql+pymysql://root@/?unix_socket={folder}/s&ssl_disabled=true"
        with _serving([*command, *options], folder, f"{folder}/s", url):
            _execute(url, "CREATE DATABASE IF NOT EXISTS guarded")  # It gets the server's default character set.
            yield str(make_url(url).set(database="guarded"))


def initial_mariadb_data() -> Path:
    """Returns the data folder of a MariaDB server that has never run, and whose root has no password. Copy it."""
    install = shutil.which("mariadb-install-db")
    assert install, "MariaDB is not installed (apt-get install mariadb-server)"

    def fill(folder: Path) -> None:
        options = [*_mariadb_options(str(folder)), "--auth-root-authentication-method=normal", "--skip-test-db"]
        _run([install, *options], str(folder))

    return made_once("initial-mariadb", fill) / "data"


def _mariadb_options(folder: str) -> list[str]:
    return [
        "--no-defaults",
        f"--datadir={folder}/data",
        f"--user={Path(folder).owner()}",
        f"--tmpdir={folder}",  # A starting server deletes all temporary tables in it, even another's.
        *MARIADB_FAST,
    ]


def _not_root(folder: str) -> list[str]:
    """Returns the command prefix that runs a server as `nobody` if the tests run as root, which PostgreSQL refuses.

    Popen's `user` would make it call fork(), and so run gRPC's fork handlers, which can crash the child.
    """
    if os.getuid() != 0:
        return []
    nobody = pwd.getpwnam("nobody")
    for path in (Path(folder), *Path(folder).rglob("*")):
        os.chown(path, nobody.pw_uid, nobody.pw_gid)
    return ["setpriv", f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]


def _run(command: Sequence[str], folder: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, cwd=folder, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@contextlib.contextmanager
def _serving(
    command: Sequence[str], folder: str, address: str, url: str, ended_by: signal.Signals = signal.SIGQUIT
) -> Iterator[None]:
    def answers() -> bool:
        with contextlib.suppress(OSError, OperationalError):
            _connect(address)  # A driver that fails to connect leaks its socket, which causes a ResourceWarning.
            _execute(url, "SELECT 1")
            return True
        return False

    with serving(command, Path(folder), answers, ended_by=ended_by):
        yield


def _connect(address: str) -> None:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.connect(address)


def _execute(url: str, statement: str) -> None:
    with create_engine(url, poolclass=NullPool).connect() as connection:
        connection.execute(text(statement))
