"""Types a page's shell commands as its reader would. It needs only the standard library."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

GRPCURL = Path(__file__).resolve().parents[2] / ".grpcurl" / "bin"
DEFAULT_PORTS = {"LOCKD_ENDPOINTS": 2080, "LOCKD_HANDOVER": 2180, "LOCKD_EVENT": 2190}


def commands(block: str) -> list[str]:
    """Returns the commands of a code block without their comments. If it has prompts, its other lines are output."""
    lines = block.replace("\\\n", "").splitlines()
    prompted = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
    return [re.sub(r" +# .*", "", line) for line in prompted or lines]


class Reader:
    """Runs commands in a home folder, with the programs of one installation and none of the user's settings."""

    def __init__(self, programs: Path, home: Path) -> None:
        self.home = home
        path = f"{programs}:{os.environ['PATH']}:{GRPCURL}"
        self._env = {"HOME": str(home), "PATH": path, "LANG": "C.UTF-8", "LOCKD_CONFIG": os.devnull}
        self._ports: dict[str, str] = {}
        self._background: list[subprocess.Popen[bytes]] = []

    def use_free_ports(self) -> None:
        """Replaces the default ports in all later commands, so that other tests can run meanwhile."""
        for variable, default in DEFAULT_PORTS.items():
            port = free_port(beside=1)
            self._env[variable] = f"127.0.0.1:{port}"
            self._ports |= {str(default): str(port), str(default + 1): str(port + 1)}
        self._ports["2082"] = str(free_port())

    def with_ports(self, text: str) -> str:
        """Returns the text with the ports in use instead of the default ones."""
        return re.sub(r"\b\d{4}\b", lambda found: self._ports.get(found[0], found[0]), text)

    def has(self, program: str) -> bool:
        return shutil.which(program, path=self._env["PATH"]) is not None

    def follow(self, block: str) -> str:
        """Types the commands of a code block, and returns the output of the last one."""
        return [self.type(command) for command in commands(block)][-1]

    def type(self, command: str) -> str:
        """Runs a command and returns its output. A server or a sleeping holder is left running, once it is ready."""
        sys.stdout.write(f"$ {command}\n")
        output = ""
        if command.startswith("lockd serve"):
            self._start(command, "--listen 127.0.0.1:2080 --http 127.0.0.1:2081 --peer-listen 127.0.0.1:2082")
            self._wait_for("lockd status")
        elif service := re.match(r"lockd (\w+) serve", command):
            self._start(command, f"--listen $LOCKD_{service[1].upper()}")
            self._wait_for(f"lockd {service[1]} list")
        elif holder := re.match(r"lockd run (\S+) -- sleep", command):
            self._start(command)
            self._wait_for(f"lockd list | grep {holder[1]}")
        else:
            output = self.run(command)
        sys.stdout.write(output)
        return output

    def run(self, command: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = self._try(command)
        assert done.returncode == 0, f"$ {command}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def close(self) -> None:
        """Stops the running commands in reverse order, so that the node stops last."""
        while self._background:
            process = self._background.pop()
            process.terminate()
            process.wait(TIMEOUT_S)

    def _try(self, command: str) -> subprocess.CompletedProcess[str]:
        shell = ["sh", "-c", self.with_ports(command)]
        return subprocess.run(shell, env=self._env, cwd=self.home, capture_output=True, text=True)

    def _start(self, command: str, port_options: str = "") -> None:
        shell = ["sh", "-c", self.with_ports(f"exec {command.removesuffix('&')} {port_options if self._ports else ''}")]
        with (self.home / "background.log").open("ab") as log:
            self._background.append(subprocess.Popen(shell, env=self._env, cwd=self.home, stdout=log, stderr=log))

    def _wait_for(self, probe: str) -> None:
        process = self._background[-1]
        eventually(lambda: process.poll() is not None or self._try(probe).returncode == 0, every_s=0.5)
        assert process.poll() is None, (self.home / "background.log").read_text()
