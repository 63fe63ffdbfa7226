"""Finds the commit from which this copy of lockd was built, because many commits share one version number.

In a wheel, a source distribution or the output of `git archive`, commit.txt has the commit. In a checkout, that file
has only a placeholder, so git is asked. packaging/build_hook.py runs this module before lockd is installed, so it may
import only the standard library. It must also run on an older Python, because pip checks the version only afterwards.
"""

import re
from functools import cache
from pathlib import Path

DIGITS = 8
DIRTY = "-dirty"
"""The commit's suffix if tracked files had changes that were not committed."""
GIT_TIMEOUT_S = 10.0

_COMMIT = re.compile(rf"([0-9a-f]{{{DIGITS}}})[0-9a-f]*({DIRTY})?")


@cache
def commit() -> str:
    """Returns this build's commit, such as "f99b3903" or "f99b3903-dirty", or an empty string if it is not known."""
    package = Path(__file__).resolve().parent
    try:
        stamp = (package / "commit.txt").read_text()
    except OSError:
        return ""
    return abbreviated(stamp) or _ask_git(package.parent)


def abbreviated(text: str) -> str:
    """Returns the short form of a commit's hash, or an empty string if the text is not one."""
    found = _COMMIT.fullmatch(text.strip())
    return found[1] + (found[2] or "") if found else ""


def _ask_git(checkout: Path) -> str:
    if not (checkout / ".git").exists():  # A repository further up would be another project's.
        return ""
    import subprocess  # Only a checkout needs it.

    git = ["git", "--no-optional-locks", f"--git-dir={checkout / '.git'}", f"--work-tree={checkout}"]
    status = ["status", "--porcelain=v2", "--branch", "--no-ahead-behind", "--untracked-files=no"]
    try:
        output = subprocess.check_output([*git, *status], stderr=subprocess.DEVNULL, timeout=GIT_TIMEOUT_S)
    except (OSError, subprocess.SubprocessError):
        return ""
    lines = output.decode(errors="replace").splitlines()
    head = next((line.split()[-1] for line in lines if line.startswith("# branch.oid ")), "")
    has_changes = any(not line.startswith("#") for line in lines)
    return abbreviated(head + (DIRTY if has_changes else ""))
