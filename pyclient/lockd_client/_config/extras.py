"""Tells users how to install the optional dependencies that some modules need."""

import re
import shlex
import sys


def install(extra: str) -> str:
    """Returns the pip command that installs the packages of an extra into the running interpreter's environment.

    The command never names lockd itself, because a package of that name on a public index is not ours.
    """
    from importlib.metadata import Distribution

    in_extra = re.compile(rf"""(.+?) *; *extra == ['"]{re.escape(extra)}['"]""")
    for name in ("lockd-client", "lockd"):
        for distribution in Distribution.discover(name=name):
            packages = [found[1] for found in map(in_extra.fullmatch, distribution.requires or ()) if found]
            if packages:
                return shlex.join([sys.executable or "python", "-m", "pip", "install", *packages])
    return f"install the packages that lockd's pyproject.toml lists for the extra {extra!r}"
