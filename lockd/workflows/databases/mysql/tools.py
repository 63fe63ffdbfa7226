"""Runs the command-line client of MariaDB or MySQL.

The user and password reach the client through a pipe, as an option file, so they appear in no process list and no file.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import IO

from lockd.known_secrets import secret_variables
from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import CONNECT_S, INTERRUPT_TIMEOUT_S, translate_error
from lockd.workflows.databases.mysql.connection import COPY_SETTINGS, open_session
from lockd.workflows.databases.waits import Wait, waiting
from lockd.workflows.steps import Failed, TryAgain

CLIENTS = ("mariadb", "mysql")
MESSAGE_MAX = 2000
PIPE_BYTES = 1 << 20
"""With this much room, a client prepares the next batch of rows while the target stores the previous one."""
OPTION_LINE_MAX = 4000
"""The clients read option files in pieces of 4096 bytes, and take the rest of a longer line for another option."""

_ERROR = re.compile(r"ERROR (\d{4})\b")
_NOISE = re.compile(r"(?m)^(.*\[Warning\]|Warning:|WARNING:|-+$).*\n?")  # Each client warns of the other's options.
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t", "\b": "\\b"})
_PLUGIN_ERRORS = ("Authentication plugin", "Plugin ", "Authentication requires secure connection")


class Client:
    """A running process of the MySQL or MariaDB command-line client."""

    def __init__(
        self, address: Address, process: subprocess.Popen[bytes], errors: IO[bytes], script: bytes = b""
    ) -> None:
        self._address, self._process, self._errors, self._script = address, process, errors, script
        self._connection_id: int | None = None

    def wait_for_login(self) -> bool:
        """Returns whether the client of querying() has got a connection. If not, finish() says why."""
        assert self._process.stdout is not None
        if self._connection_id is None:
            with waiting(Wait(self._address)):
                line = self._process.stdout.readline().strip()
            self._connection_id = int(line) if line.isdigit() else 0
        return self._connection_id > 0

    def read(self, size: int = -1) -> bytes:
        """Returns the next `size` bytes of the result of querying(), or fewer at its end."""
        assert self._process.stdout is not None
        self.wait_for_login()
        with waiting(Wait(self._address, self._connection_id or 0, self._script)):
            return self._process.stdout.read(size)

    def kill(self) -> None:
        """Ends the client and its query. A server does not notice a lost client while the query waits for a table."""
        was_running = self._process.poll() is None
        self._process.kill()
        if was_running and self._connection_id:
            server = open_session(self._address.location, read_timeout=INTERRUPT_TIMEOUT_S)
            with suppress(Failed, TryAgain), server as execute:
                execute(f"KILL {self._connection_id}")

    def finish(self) -> None:
        """Waits for the client to exit, and raises Failed or TryAgain unless it succeeded."""
        self._process.communicate()
        if self._process.returncode == 0:
            return
        self._errors.seek(0)
        text = _NOISE.sub("", self._errors.read().decode(errors="replace")).strip()[-MESSAGE_MAX:]
        if any(words in text for words in _PLUGIN_ERRORS) or "unknown option" in text or "unknown variable" in text:
            raise Failed(
                f"{self._address}: the installed client does not work with this server; install the client that"
                f" comes with the server, and put it first in PATH ({text})"
            )
        if error := _ERROR.search(text):  # The client prints the statement first, which may contain data.
            raise translate_error(self._address, Exception(int(error[1]), text[error.start() :]))
        raise TryAgain(f"{self._address}: the client exited with {self._process.returncode}: {text or 'no message'}")


class Turns:
    """Lets any number of threads run a client at once, until the server shows that it admits fewer."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._running = 0
        self._limit = sys.maxsize

    @contextmanager
    def taking(self) -> Iterator[bool]:
        """Waits for a turn, and yields whether the limit could still be lowered."""
        with self._changed:
            self._changed.wait_for(lambda: self._running < self._limit)
            self._running += 1
            is_reducible = self._limit > 1
        try:
            yield is_reducible
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify()

    def reduce(self) -> None:
        """Limits the turns to as many as other threads have now. The caller must have one."""
        with self._changed:
            self._limit = max(1, min(self._limit, self._running - 1))


def run(database: Address, script: bytes) -> None:
    """Runs an SQL script, which may use DELIMITER, in a database."""
    with _started(database, script) as client:
        client.finish()


@contextmanager
def querying(database: Address, query: str) -> Iterator[Client]:
    """Starts a client that streams the results of one-column queries: each value verbatim, and then a newline."""
    script = f"{COPY_SETTINGS};\nSELECT CONNECTION_ID();\n{query};\n".encode()
    with _started(
        database, script, ("--quick", "--raw", "--unbuffered", "--skip-column-names", "--comments")
    ) as client:
        yield client


@contextmanager
def _started(database: Address, script: bytes, arguments: Sequence[str] = ()) -> Iterator[Client]:
    """Starts a client, and kills it at the end of the `with` block if it is still running."""
    with tempfile.TemporaryFile() as text, tempfile.TemporaryFile() as errors, _option_pipe(database) as options:
        text.write(script)
        text.seek(0)
        # In binary mode, nothing in the script is taken for a client command, such as the one that starts a shell.
        command = [_program(), f"--defaults-file=/dev/fd/{options}", "--batch", "--binary-mode", "--skip-reconnect"]
        with subprocess.Popen(
            [*command, "--local-infile=0", f"--database={database.name}", *arguments],
            stdin=text,
            stdout=subprocess.PIPE,
            stderr=errors,
            pass_fds=[options],
            env=_environment(),
            start_new_session=True,  # Ctrl-C goes to the service, which stops the client itself.
        ) as process:
            try:
                if sys.platform == "linux" and process.stdout:
                    with suppress(OSError):  # The system may allow only smaller pipes.
                        fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
                yield Client(database, process, errors, script)
            finally:
                process.kill()


def _program() -> str:
    """Returns the first client in PATH, whichever of the two names it has."""
    for folder in os.get_exec_path():
        for name in CLIENTS:
            if program := shutil.which(name, path=folder):
                return program
    raise Failed("neither mariadb nor mysql is installed where the copy runs: apt-get install mariadb-client")


def _environment() -> dict[str, str]:
    """Returns an environment without secrets, in which the client cannot pick up the service's own credentials."""
    secrets = secret_variables(os.environ)
    inherited = {name: value for name, value in os.environ.items() if name not in secrets}
    return inherited | {"MYSQL_TEST_LOGIN_FILE": os.devnull}  # MySQL's client reads ~/.mylogin.cnf otherwise.


def _option_file(address: Address) -> str:
    options = {"host": address.host, "port": str(address.port), "protocol": "tcp", "user": address.user}
    options |= {"password": address.password, "default-character-set": "utf8mb4", "max-allowed-packet": "1G"}
    options |= {"connect-timeout": str(CONNECT_S)}
    options |= {name.replace("_", "-"): value for name, value in address.options}
    lines = ["[client]"]
    for name, value in options.items():
        line = f'{name}="{value.translate(_ESCAPES)}"'
        if "\0" in value or len(line.encode()) > OPTION_LINE_MAX:
            raise Failed(f"{address}: the {name} contains a NUL character or is longer than {OPTION_LINE_MAX} bytes")
        if value:
            lines.append(line)
    if address.options:
        lines += ["loose-ssl-verify-server-cert", "loose-ssl-mode=VERIFY_IDENTITY"]  # MariaDB's and MySQL's name.
    else:
        lines += ["loose-skip-ssl-verify-server-cert"]  # MariaDB 11.4 verifies by default, even without a CA.
    return "\n".join(lines) + "\n"


@contextmanager
def _option_pipe(address: Address) -> Iterator[int]:
    """Yields the read end of a pipe that holds the option file. The file fits into the pipe's buffer."""
    content = _option_file(address)
    reading, writing = os.pipe()
    try:
        with open(writing, "w", encoding="utf-8") as file:
            file.write(content)
        yield reading
    finally:
        os.close(reading)
