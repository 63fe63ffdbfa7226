"""A distributed lock service. This package also exports LockdClient, which is imported on first use."""

import os
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from lockd_client import LockdClient

__version__ = "0.22.0"

__all__ = ["LockdClient", "__version__"]

_CLIENTS = ("LockdClient",)


def _prefer_bundled_client(package: str) -> None:
    """Makes this process import the lockd_client that is bundled with lockd (docs/adr/0024).

    lockd.pth puts the bundled client at the end of sys.path, so a separately installed lockd-client of any version
    would take precedence. In a directory made by `pip install --target`, lockd.pth is not read at all.
    """
    bundled, installed_into = os.path.join(package, "_bundled"), os.path.dirname(package)
    if not os.path.isdir(bundled):
        return  # a checkout: the client is in pyclient/
    if "lockd_client" in sys.modules:
        return  # It is already loaded. Code that requires the same version calls check_client().
    if os.path.isdir(os.path.join(installed_into, "lockd_client")) and installed_into in sys.path:
        sys.path.insert(sys.path.index(installed_into), bundled)
    elif bundled not in sys.path:
        sys.path.append(bundled)


def check_client() -> None:
    """Raises ImportError if this process loaded a lockd_client of another version before it imported lockd.

    A program that only takes locks works with any version, but a node that runs in the process does not.
    """
    from importlib.metadata import PackageNotFoundError, version

    loaded = os.path.dirname(str(getattr(sys.modules.get("lockd_client"), "__file__", "")))
    standalone = os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "lockd_client")
    if loaded != standalone:
        return  # No client is loaded, or it is the bundled one, or the user put it on the path.
    try:
        found = version("lockd-client")
    except PackageNotFoundError:
        return  # a folder without a version
    if found != __version__:
        raise ImportError(
            f"lockd {__version__} works with lockd_client {__version__}, and this process has loaded {found} from "
            f"{loaded}. lockd includes its own client: run pip uninstall lockd-client, or import lockd first."
        )


_prefer_bundled_client(os.path.dirname(os.path.abspath(__file__)))


def __getattr__(name: str) -> object:
    if name in _CLIENTS:
        import lockd_client

        return getattr(lockd_client, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *_CLIENTS})
