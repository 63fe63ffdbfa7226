"""Makes the importing process look like Windows to the client, as far as Python's documentation describes it.

The standard library and other packages are imported first, because they still have to run on this system.
"""

import builtins
import importlib
import ntpath
import os
import posixpath
import signal
import sys
import time
from types import SimpleNamespace

LIBRARIES = "asyncio fasteners getpass kazoo.client redis tempfile urllib.request yaml"
UNIX_ONLY = {
    os: "O_CLOEXEC O_DIRECTORY O_NOFOLLOW ST_RDONLY fchmod fork geteuid getuid memfd_create register_at_fork statvfs",
    signal: "SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGQUIT SIGTSTP SIGUSR1 SIGUSR2 pthread_kill pthread_sigmask",
    time: "CLOCK_BOOTTIME CLOCK_MONOTONIC CLOCK_MONOTONIC_RAW clock_gettime clock_gettime_ns",
}


def imitate() -> None:
    """Hides what only Unix has from the client's modules, which must not have been imported yet."""
    for library in LIBRARIES.split():
        importlib.import_module(library)
    imitations = {
        module.__name__: SimpleNamespace(
            **{name: getattr(module, name) for name in set(dir(module)) - set(hidden.split())}
        )
        for module, hidden in UNIX_ONLY.items()
    }
    imitations["os"].name = "nt"
    real_import = builtins.__import__

    def importing(name, scope=None, *arguments, **options):
        if name in imitations and (scope or {}).get("__name__", "").startswith("lockd_client"):
            return imitations[name]
        return real_import(name, scope, *arguments, **options)

    vars(builtins)["__import__"] = importing
    vars(posixpath)["expanduser"] = ntpath.expanduser
    vars(sys)["modules"].update(dict.fromkeys(("fcntl", "grp", "pwd", "resource", "termios")))
