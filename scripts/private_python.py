"""Copies the running Python into a Debian package, for systems whose own Python is too old.

The copy has the interpreter, the standard library, and the shared libraries that were installed with them, such as
conda's OpenSSL. Those files name the folder that they were installed in, and look there for time zones, certificates
and OpenSSL's settings. On another host that folder is missing or belongs to some user, so the copy names the system's.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

PREFIX = Path(sys.base_prefix).resolve()
BUILT_FOR = Path(sysconfig.get_config_var("BINDIR")).parent
"""The same folder as its binaries spell it."""
NAME = f"python{sysconfig.get_config_var('LDVERSION')}"

LEFT_OUT = shutil.ignore_patterns(
    *("__pycache__", "site-packages", "sitecustomize.py", "EXTERNALLY-MANAGED"),  # what was added to this installation
    *("config-*", "build-details.json", "_sysconfig_vars_*", "*.orig", "ensurepip"),  # for building and installing
    *("test", "_test*", "_ctypes_test*", "_xxtest*", "xx*"),  # CPython's own tests
    *("idlelib", "tkinter", "_tkinter*", "turtle*", "curses", "_curses*", "readline*"),  # user interfaces
    *("_dbm*", "_gdbm*"),
)


def copy_python(into: Path) -> Path:
    """Copies the running Python into a new folder, which can then be moved, and returns the path of its interpreter."""
    library = Path(sysconfig.get_path("stdlib"))
    shutil.copytree(library, into / sys.platlibdir / library.name, ignore=LEFT_OUT)
    interpreter = into / "bin" / NAME
    interpreter.parent.mkdir()
    shutil.copy(PREFIX / "bin" / NAME, interpreter)
    modules = sorted(into.rglob("lib-dynload/*.so"))
    originals = [PREFIX / each.relative_to(into) for each in (interpreter, *modules)]
    shared = [Path(shutil.copy(each, into / sys.platlibdir)) for each in own_libraries(originals)]
    binaries = [interpreter, *modules, *shared]
    for file in into.rglob("*"):
        file.chmod(0o755 if file.is_dir() or file == interpreter else 0o644)
    for file in (*binaries, *into.rglob("_sysconfigdata_*.py")):
        file.write_bytes(with_system_paths(file.read_bytes(), BUILT_FOR))
    for file in binaries:
        search_only(into / sys.platlibdir, file)
    return interpreter


def own_libraries(binaries: list[Path]) -> list[Path]:
    """Returns the shared libraries of this installation that the binaries load, directly or through each other."""
    environment = {"PATH": os.environ["PATH"], "LC_ALL": "C"}  # Other variables can change what is loaded.
    listed = subprocess.check_output(["ldd", *binaries], env=environment, text=True)
    found = {Path(path) for path in re.findall(r" => (/.+) \(0x", listed)}
    own = PREFIX / sys.platlibdir
    return sorted({own / path.name for path in found if path.parent.resolve() == own})


def with_system_paths(content: bytes, prefix: Path) -> bytes:
    """Replaces PREFIX/ssl with /etc/ssl, and PREFIX elsewhere with /usr, as in /usr/share/zoneinfo.

    Slashes fill up each path to its old length, because nothing in a binary may move.
    """
    old = os.fsencode(prefix)
    if len(old) < len("/usr"):
        raise SystemExit(f"This Python cannot be packaged, because the name of its folder, {prefix}, is too short.")
    content = content.replace(old + b"/ssl", b"/etc".ljust(len(old), b"/") + b"/ssl")
    return content.replace(old, b"/usr".ljust(len(old), b"/"))


def search_only(folder: Path, binary: Path) -> None:
    """Makes a binary that has a search path for libraries look only in this folder, wherever both are moved."""
    wanted = f"$ORIGIN/{os.path.relpath(folder, binary.parent)}"
    if subprocess.check_output(["patchelf", "--print-rpath", binary], text=True).strip() not in ("", wanted):
        subprocess.run(["patchelf", "--force-rpath", "--set-rpath", wanted, binary], check=True)
