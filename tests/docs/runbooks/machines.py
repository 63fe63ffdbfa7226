"""Emulates the machines of the manual, each with its own network address, host name, /etc and /var/lib.

The nodes and commands are the real ones. `programs/` has stand-ins for ssh, scp and systemctl, and kubectl.py has one
for Kubernetes. All of this must run inside the namespaces that run.py creates.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from tests.cli.terminal import Terminal
from tests.conventions.sources import ROOT

OPERATOR = "desk"
"""The name of the operator's own machine."""

CURRENT = "COMMIT"
"""The manual's placeholder for the commit of the current release."""

ERASED = re.compile(r"^.*\x1b\[K", re.MULTILINE)
"""A progress bar that was erased from the terminal."""

OVERLAID = ("etc", "opt", "usr/local/bin")
KUBECTL = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.docs.runbooks.kubectl"]


def write_program(path: Path, command: list[str]) -> None:
    """Writes a program that runs the command with its own arguments appended."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    path.chmod(0o755)


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


class Machines:
    """A network of the operator's machine and some hosts.

    `releases` maps each installed commit to the command that runs it. The hosts start with the one named `active`.
    `columns` is the width of the terminals, which decides how many columns a table has.
    """

    def __init__(
        self,
        folder: Path,
        hosts: list[str],
        releases: Mapping[str, list[str]],
        *,
        active: str = CURRENT,
        columns: int = 100,
    ) -> None:
        self.folder = folder
        self._names = [OPERATOR, *hosts]
        self._releases = releases
        self._active = active
        self._namespaces: dict[str, subprocess.Popen[bytes]] = {}
        self._env = {
            "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "MACHINES": str(folder),
            "LANG": "C.UTF-8",
            "TZ": "UTC",
            "TERM": "dumb",
            "NO_COLOR": "1",
            "COLUMNS": str(columns),
            "LOGNAME": "ann",
            "PYTHONSAFEPATH": "1",
        }
        shell("ip link add network type bridge; ip link set network up")
        for name in self._names:
            self.create(name)

    def home(self, name: str = OPERATOR) -> Path:
        """Returns the directory in which the commands of a machine start."""
        return self.folder / name / "home"

    def create(self, name: str) -> None:
        """Creates a machine on which lockd is installed, but neither configured nor started."""
        folder = self.folder / name
        self.home(name).mkdir(parents=True)
        self._write_files(name)
        holder = ["unshare", "--net", "--mount", "--uts", "sh", "-c", "echo; exec cat"]
        self._namespaces[name] = process = subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert process.stdout is not None
        process.stdout.readline()  # The namespaces exist once the shell has started.
        nsenter = ["nsenter", "--target", str(process.pid), "--net", "--mount", "--uts"]
        write_program(folder / "enter", [*nsenter, "env", f"--chdir={self.home(name)}", f"HOME={self.home(name)}"])
        shell(f"ip link add {self._link(name)} master network up type veth peer name eth0 netns {process.pid}")
        self.run("\n".join(self._boot_commands(name)), name)

    def lose(self, name: str) -> None:
        """Destroys a machine without a word to the others, as a fire would."""
        shell(f"ip link delete {self._link(name)}")
        with suppress(FileNotFoundError):
            os.kill(int((self.folder / name / "service").read_text()), signal.SIGKILL)
        self._namespaces.pop(name).communicate()
        shutil.rmtree(self.folder / name)

    def run(self, script: str, name: str = OPERATOR) -> str:
        """Runs a script on a machine, and returns its output. Raises AssertionError if a command fails."""
        command = [str(self.folder / name / "enter"), "bash", "-ec", script]
        done = subprocess.run(command, env=self._env, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert done.returncode == 0, f"{script}\nexited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def type(self, command: str, name: str = OPERATOR) -> str:
        """Types a command into a terminal of a machine, and returns what the terminal shows."""
        with Terminal([str(self.folder / name / "enter"), "bash", "-c", command], self._env) as terminal:
            terminal.ends_with()
        return ERASED.sub("", terminal.text.replace("\r\n", "\n"))

    def _write_files(self, name: str) -> None:
        """Writes the files that the machine has on top of those of the real one."""
        files = self.folder / name / "files"
        programs = files / "usr/local/bin"
        shutil.copytree(Path(__file__).with_name("programs"), programs)
        write_program(programs / "kubectl", KUBECTL)
        for commit, command in self._releases.items():
            write_program(files / f"opt/lockd-{commit}/bin/lockd", command)
        (programs / "lockd").symlink_to(f"/opt/lockd-{CURRENT if name == OPERATOR else self._active}/bin/lockd")
        for each in ("default", "systemd/system"):
            (files / "etc" / each).mkdir(parents=True)
        hosts = [f"{self._address(each)} {each} {each}.lockd.lockd.svc\n" for each in self._names]
        (files / "etc/hosts").write_text("".join(["127.0.0.1 localhost\n", *hosts]))
        (files / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\nlockd:x:0:0::/:/bin/false\n")

    def _boot_commands(self, name: str) -> list[str]:
        folder = self.folder / name
        commands = [f"hostname {name}", "mount -t tmpfs none /var/lib", "mkdir /var/lib/lockd"]
        for each in OVERLAID:
            work = folder / "work" / each
            work.mkdir(parents=True)
            layers = f"lowerdir=/{each},upperdir={folder / 'files' / each},workdir={work}"
            commands.append(f"mount -t overlay overlay -o {layers} /{each}")
        commands.append("rm -rf /etc/lockd /etc/default/lockd")
        commands.append(f"ip link set lo up; ip link set eth0 address {self._mac(name)} up")
        commands.append(f"ip address add {self._address(name)}/24 dev eth0")
        # With fixed neighbours, a lost host is always silent. Otherwise it would sometimes have "no route".
        for other in self._names:
            commands.append(f"ip neighbour replace {self._address(other)} lladdr {self._mac(other)} dev eth0")
        return commands

    def _link(self, name: str) -> str:
        return f"link{self._names.index(name)}"

    def _address(self, name: str) -> str:
        return f"10.0.0.{10 + self._names.index(name)}"

    def _mac(self, name: str) -> str:
        return f"02:00:00:00:00:{10 + self._names.index(name)}"
