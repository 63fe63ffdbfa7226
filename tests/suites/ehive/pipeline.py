"""Runs the pipeline of DumpsConfig.pm in a real eHive, with a beekeeper and workers on this machine."""

import getpass
import os
import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
from sqlalchemy import text

from lockd.workflows.databases import Address, connected
from tests.support.eventually import eventually

PATIENCE_S = 400.0
"""The timeout of a wait for eHive, which starts new Perl processes for each analysis."""


class Pipeline:
    """A pipeline whose workers run in `folder`. DumpsStep.pm describes the files there."""

    def __init__(self, checkout: Path, folder: Path, address: Address) -> None:
        self.folder = folder
        self.address = address
        self._beekeeper: subprocess.Popen[bytes] | None = None
        self._environment = {
            "PATH": f"{_hide_schedulers(folder)}:{checkout}/scripts:{os.environ['PATH']}",
            "PERL5LIB": f"{Path(__file__).parent}:{checkout}/modules:{os.environ.get('PERL5LIB', '')}",
            "EHIVE_ROOT_DIR": str(checkout),
            "USER": getpass.getuser(),
            "HOME": str(folder),
            "TMPDIR": str(folder),
        }

    def create(self, compress_waits_for: str = "dump") -> None:
        """Creates the pipeline's database. The analyses in `compress_waits_for` are separated by spaces."""
        (self.folder / "journal").touch()
        self._environment["COMPRESS_WAITS_FOR"] = compress_waits_for
        self._run(["init_pipeline.pl", "DumpsConfig", "-pipeline_url", self.address.uri, "-pipeline_name", "dumps"])

    def start_beekeeper(self) -> None:
        options = ("-loop_until", "FOREVER", "-sleep", "0.04", "-total_running_workers_max", "3")
        with (self.folder / "beekeeper.log").open("ab") as log:
            command = self._command("beekeeper.pl", *options)
            self._beekeeper = subprocess.Popen(command, cwd=self.folder, env=self._environment, stdout=log, stderr=log)

    def stop(self) -> None:
        """Kills the beekeeper and its workers. Those have detached, so they are recognised by their folder."""
        if self._beekeeper:
            self._beekeeper.kill()
            self._beekeeper.wait()
        for process in psutil.process_iter(["cwd", "cmdline"]):
            if process.info["cwd"] == str(self.folder) and "runWorker.pl" in " ".join(process.info["cmdline"] or ()):
                with suppress(psutil.NoSuchProcess):
                    process.kill()

    def run(self, script: str, *options: str) -> None:
        """Runs one of eHive's scripts on the pipeline."""
        self._run(self._command(script, *options))

    def follow_advice(self, message: str, option: str) -> None:
        """Runs the command with this option that one of lockd's messages recommends, with the password filled in."""
        (command,) = (each for each in re.findall("`(.+?)`", message) if option in each.split())
        script, _, url, *options = shlex.split(command)
        assert url == str(self.address)
        self.run(script, *options)

    def execute(self, statement: str) -> Any:
        """Runs a statement, and returns its rows if it has any."""
        with connected(self.address, write=not statement.startswith("SELECT")) as connection:
            done = connection.execute(text(statement))
            return done.all() if done.returns_rows else None

    def mark(self, name: str) -> Path:
        """Creates a file that holds up a job or makes it fail, and returns its path."""
        (self.folder / name).touch()
        return self.folder / name

    def journal(self) -> list[str]:
        return (self.folder / "journal").read_text().splitlines()

    def wait_for(self, line: str, times: int = 1) -> None:
        """Waits until the journal has a line this many times."""
        eventually(lambda: self.journal().count(line) >= times, PATIENCE_S, every_s=0.2)

    def _command(self, script: str, *options: str) -> list[str]:
        meadow = ["-meadow_type", "LOCAL"] if script == "beekeeper.pl" else []
        return [script, "-url", self.address.uri, *meadow, *options]

    def _run(self, command: list[str]) -> None:
        done = subprocess.run(
            command, cwd=self.folder, env=self._environment, capture_output=True, text=True, timeout=PATIENCE_S
        )
        assert done.returncode == 0, done.stdout + done.stderr


def _hide_schedulers(folder: Path) -> Path:
    """Returns a folder for the PATH that keeps eHive from contacting Slurm or LSF, which it does in any meadow."""
    programs = folder / "bin"
    programs.mkdir()
    for name in ("sinfo", "lsid"):
        (programs / name).write_text("#!/bin/sh\nexit 1\n")
        (programs / name).chmod(0o755)
    return programs
