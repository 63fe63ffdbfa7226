"""Records what a program syncs to disk, which is all that would survive a power failure."""

import os
from pathlib import Path
from typing import NamedTuple

import pytest


class Sync(NamedTuple):
    """Describes a file or a directory at the moment of a sync."""

    inode: int
    content: bytes | dict[str, int]
    """This is the data of a file, or the inode of each entry of a directory."""


def sync_of(path: Path) -> Sync:
    """Returns what a sync of this file or directory would store now."""
    content = {each.name: each.stat().st_ino for each in path.iterdir()} if path.is_dir() else path.read_bytes()
    return Sync(path.stat().st_ino, content)


def record_syncs(monkeypatch: pytest.MonkeyPatch, folder: Path) -> list[Sync | str]:
    """Returns a list that receives each sync of a folder or its entries, and "rename" for each `os.replace()`."""
    steps: list[Sync | str] = []
    real_replace = os.replace

    def fsync(descriptor: int) -> None:
        for path in (folder, *folder.iterdir()):
            if os.path.samestat(path.stat(), os.fstat(descriptor)):
                steps.append(sync_of(path))
                return

    def replace(source: Path | str, target: Path | str) -> None:
        real_replace(source, target)
        if folder.samefile(Path(target).parent):
            steps.append("rename")

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(os, "replace", replace)
    return steps
