"""Reads the backups that tests have in memory."""

import io

from lockd.backup.format import Backup, read_file


def read(data: bytes) -> Backup:
    return read_file(io.BytesIO(data))
