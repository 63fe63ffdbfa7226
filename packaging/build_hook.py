"""Writes the commit into lockd/commit.txt of each wheel and source distribution, and leaves the checkout as it is.

Where the sources have no history, as in Docker's build context, the variable LOCKD_COMMIT can name the commit.
"""

from __future__ import annotations  # pip runs this before it checks the version of Python.

import os
import runpy
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CommitHook(BuildHookInterface):
    """Adds the commit to a build. Hatchling runs this hook before and after each one."""

    _folder: tempfile.TemporaryDirectory[str] | None = None

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":  # It follows the checkout, so it asks git when it runs.
            return
        if commit := self._commit():
            # Hatchling replaces a file of the project only with one from outside it.
            is_inside = os.path.realpath(tempfile.gettempdir()).startswith(os.path.realpath(self.root))
            parent = "/tmp" if is_inside else None  # noqa: S108  # The folder in it gets a random name.
            self._folder = tempfile.TemporaryDirectory(dir=parent)
            stamp = Path(self._folder.name, "commit.txt")
            stamp.write_text(f"{commit}\n")
            stamp.chmod(0o644)
            build_data["force_include"][str(stamp)] = "lockd/commit.txt"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        if self._folder:
            self._folder.cleanup()

    def _commit(self) -> str:
        build_info = runpy.run_path(str(Path(self.root, "lockd", "build_info.py")))
        if found := build_info["commit"]():
            return found
        given = os.environ.get("LOCKD_COMMIT", "")
        commit = build_info["abbreviated"](given)
        if given and not commit:
            digits = build_info["DIGITS"]
            raise ValueError(f"LOCKD_COMMIT must be a commit's hash of at least {digits} digits, not {given!r}")
        return commit
