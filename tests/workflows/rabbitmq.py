"""Runs a real RabbitMQ on loopback, in its own folder. Tests can kill it and restart it with its data."""

import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.eventually import eventually
from tests.support.ports import free_port

SERVER = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")  # Debian's script; the one in PATH switches to another user
MISSING = "RabbitMQ is not installed (apt-get install rabbitmq-server)"


def is_installed() -> bool:
    return SERVER.exists() and shutil.which("epmd") is not None


class RabbitMQ:
    def __init__(self, folder: Path, settings: str = "") -> None:
        """Prepares a broker in `folder`, with `settings` as the content of its rabbitmq.conf."""
        assert is_installed(), MISSING
        self.folder = folder
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "plugins").write_text("[].")
        if settings:
            (folder / "rabbitmq.conf").write_text(f"{settings}\n")
        self.port = free_port()
        self.url = f"amqp://guest:guest@127.0.0.1:{self.port}//"
        self._epmd_port = free_port()
        self._environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),  # for Erlang's cookie file
            "LANG": "C.UTF-8",
            "ERL_EPMD_PORT": f"{self._epmd_port}",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_NODE_PORT": f"{self.port}",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_DIST_PORT": f"{free_port()}",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_MNESIA_BASE": f"{folder}/data",
            "RABBITMQ_LOG_BASE": f"{folder}/log",
            "RABBITMQ_PID_FILE": f"{folder}/pid",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{folder}/plugins",
            "RABBITMQ_CONFIG_FILE": f"{folder}/rabbitmq.conf",
            "RABBITMQ_ADVANCED_CONFIG_FILE": f"{folder}/none",
            "RABBITMQ_CONF_ENV_FILE": f"{folder}/none",
        }
        # epmd, which Erlang would otherwise leave running as a daemon
        self._names: subprocess.Popen[bytes] | None = None
        self._server: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self._names = self._start("epmd", "-port", f"{self._epmd_port}", "-address", "127.0.0.1")
        try:
            eventually(lambda: _listens(self._epmd_port))
            self.start()
            self.wait_until_ready()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.kill()
        _end(self._names)

    def start(self) -> None:
        self._server = self._start(str(SERVER))

    def wait_until_ready(self) -> None:
        eventually(self._is_ready)

    def kill(self) -> None:
        _end(self._server)

    def _start(self, *command: str) -> subprocess.Popen[bytes]:
        with (self.folder / "log.txt").open("ab") as log:
            return subprocess.Popen(
                command,
                env=self._environment,
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # so that the script's children can be killed with it
            )

    def _is_ready(self) -> bool:
        assert self._server is not None
        log = (self.folder / "log.txt").read_text(errors="replace")
        assert self._server.poll() is None, f"RabbitMQ ended by itself: {log[-4000:]}"
        return _listens(self.port)


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _end(process: subprocess.Popen[bytes] | None) -> None:
    if process is not None and process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
