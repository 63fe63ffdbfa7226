"""Models the three hosts of a cluster and the operator's own machine, each with its own copy of the configuration."""

import json
import os
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

from tests.compatibility.released import as_released
from tests.suites.faults.cluster import FullCluster
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S, eventually

COMPACT_ENTRIES = 1_000_000
"""The nodes never compact their logs, because a snapshot would overwrite a diverged state before it is noticed."""


class Hosts(FullCluster):
    """A cluster with TLS, in which each node reads only the files that were copied to its host.

    `released` is the folder with the code of the previous release. `file` is the operator's copy of cluster.yml.
    """

    def __init__(self, folder: Path, released: Path | None = None, *, client_certificates: str = "none") -> None:
        super().__init__(
            folder, tls=client_certificates, settings={"compact_entries": COMPACT_ENTRIES}, under=self._wrapper
        )
        self._released = released
        self.on_old_release = set(self.nodes if released else ())
        """The hosts on which the previous release is installed."""
        self.variables: dict[int, list[str]] = {id: [] for id in self.nodes}
        """The lines of each host's /etc/default/lockd."""
        for id in self.nodes:
            shutil.copytree(self.secured.folder, self.etc(id) / "pki")
            self.copy(id, "cluster.yml")

    def etc(self, id: int) -> Path:
        """Returns the folder that stands for /etc/lockd on a host."""
        return self.folder / f"host{id}"

    def program(self, *, is_old: bool = False) -> list[str]:
        """Returns the command that runs today's lockd, or that of the previous release."""
        return [*self._release(is_old), sys.executable, "-m", "lockd"]

    def _release(self, is_old: bool) -> list[str]:
        return as_released(self._released) if self._released and is_old else []

    def _wrapper(self, id: int) -> list[str]:
        return ["env", *self.variables[id], *self._release(id in self.on_old_release)]

    def command(self, id: int) -> list[str]:
        return [sys.executable, "-m", "lockd", "serve", *self.node_options(id)]

    def node_options(self, id: int) -> list[str]:
        return ["--cluster", str(self.etc(id) / "cluster.yml"), "--id", str(id), "--data-dir", str(self.nodes[id].data)]

    def run(self, *arguments: str, is_old: bool = False) -> subprocess.CompletedProcess[str]:
        """Runs a lockd command with exactly these arguments. Its standard error is merged into its output."""
        return subprocess.run(
            [*self.program(is_old=is_old), *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=ROOT,
            env=self.environment() | {"LOCKD_CONFIG": os.devnull},
            timeout=2 * TIMEOUT_S,
        )

    def lockd(self, *arguments: str, is_old: bool = False, exit_code: int | None = 0) -> str:
        """Runs a command on the operator's machine, checks its exit code unless that is None, and returns its output.

        Line breaks in the output are replaced with spaces.
        """
        end = arguments.index("--") if "--" in arguments else len(arguments)
        ended = self.run(*arguments[:end], "--cluster", str(self.file), *arguments[end:], is_old=is_old)
        assert exit_code in (None, ended.returncode), f"{arguments} exited with {ended.returncode}:\n{ended.stdout}"
        return " ".join(ended.stdout.split())

    def wait(self, *, is_old: bool = False) -> str:
        """Runs `lockd status --wait`, and returns its output."""
        return self.lockd("status", "--wait", f"{TIMEOUT_S:.0f}", is_old=is_old)

    def wait_for_replay(self, id: int) -> None:
        """Waits until a node has applied all entries that are committed now, for as long as it makes progress.

        The log is never compacted, so its length depends on how long the earlier steps have taken.
        """

        def applied_beyond(index: int) -> int:
            status = self.status(id)
            return status.applied_index if status and status.applied_index > index else 0

        applied, goal = 0, max(status.commit_index for status in self.statuses().values())
        while applied < goal:
            applied = eventually(partial(applied_beyond, applied), every_s=0.5)

    def configure(self, **fields: object) -> None:
        """Edits the operator's cluster.yml. None removes a field."""
        content = json.loads(self.file.read_text()) | fields
        self.file.write_text(json.dumps({name: value for name, value in content.items() if value is not None}))

    def copy(self, id: int, *names: str) -> None:
        """Copies files from the operator's machine to a host, as `scp -p` does."""
        for name in names:
            shutil.copy2(self.folder / name, self.etc(id) / name)

    def reload(self, id: int) -> None:
        self.nodes[id].send(signal.SIGHUP)

    def restart(self, id: int) -> None:
        """Restarts a node, and waits with the `lockd status` of its host until it has caught up."""
        assert self.stop(id) == [0]
        self.start(id)
        self.wait(is_old=id in self.on_old_release)
