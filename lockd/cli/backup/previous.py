"""Decides whether a new backup makes the one that it replaces obsolete."""

from pathlib import Path

from lockd.backup.format import BackupHeader, read_header_of
from lockd.escape import escaped


def reason_to_keep(previous: Path, new: BackupHeader) -> str:
    """Returns why a file may hold data that the new backup lacks, or an empty string if it can be replaced.

    After all disks are lost, the nodes form a new, empty cluster. Its backup must not replace that of the lost one.
    """
    try:
        old = read_header_of(previous)
    except FileNotFoundError:
        return ""
    except OSError as error:
        return f"the previous backup cannot be compared with this one: {error.strerror}"
    if old is None:
        return ""
    if old.cluster_id != new.cluster_id:
        return f"the previous backup is of {_cluster(old)}, but this one is of {_cluster(new)}"
    if old.index > new.index or old.last_token > new.last_token:
        return "the previous backup has later changes than this one"
    return ""


def _cluster(header: BackupHeader) -> str:
    return f"cluster {escaped(header.cluster_id)}" if header.cluster_id else "a cluster without an ID"
