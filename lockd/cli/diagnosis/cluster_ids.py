"""Warns the user if a command's endpoints lead to several clusters, or to a different one than last time.

Each run of a command is a new client. If only one cluster answers in one run and only another in the next, neither run
can notice that by itself. So the ID that was last seen is stored for each set of endpoints, like ssh's known hosts.
"""

import logging
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from lockd.cli.output.hints import see
from lockd.cli.output.terminal import print_stderr
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import LockdClient


class _Warnings(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        print_stderr(f"lockd: warning: {escaped(record.getMessage())}")


@contextmanager
def client_warnings_shown() -> Iterator[None]:
    """Prints the client library's warnings on stderr, in the format of the command's own messages."""
    logger, handler = logging.getLogger("lockd_client"), _Warnings(logging.WARNING)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)


def prepare_cluster_check(client: LockdClient) -> None:
    """Imports what `warn_if_cluster_changed()` needs, because lockd may be upgraded during a wait for a lock."""
    if _state_file(client.endpoints):
        import_module("lockd.private_files")


def warn_if_cluster_changed(client: LockdClient) -> None:
    """Warns if an earlier command reached another cluster at these endpoints, and stores the current cluster ID."""
    present = client.cluster_id
    file = _state_file(client.endpoints) if present else None
    if file is None:
        return
    from lockd.private_files import NewFile, replace

    previous = ""
    with suppress(OSError):
        previous = file.read_text(errors="replace").strip()
    if previous == present:
        return
    if previous:
        print_stderr(
            f"lockd: warning: this command used cluster {escaped(present)}, but the last one with these endpoints "
            f"({', '.join(client.endpoints)}) used cluster {escaped(previous)}. Unless the cluster was restored or set "
            f"up again, a lock may be held in both: {see('doctor')}."
        )
    with suppress(OSError):  # A command must work without a writable home directory.
        replace(NewFile(file, f"{present}\n".encode()))


def _state_file(endpoints: Sequence[str]) -> Path | None:
    """Returns the file that stores the cluster ID of these endpoints.

    It returns None for a single local node, because such a node is often discarded and recreated.
    """
    from lockd_client._config.endpoints import is_loopback

    if len(set(endpoints)) == 1 and is_loopback(endpoints[0]):
        return None
    import hashlib

    folder = os.environ.get("XDG_STATE_HOME", "")
    if not os.path.isabs(folder):
        folder = os.path.expanduser("~/.local/state")
    name = hashlib.sha256(",".join(sorted(set(endpoints))).encode()).hexdigest()[:32]
    return Path(folder, "lockd", "clusters", name) if os.path.isabs(folder) else None
