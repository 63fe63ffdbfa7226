"""Undoes the changes that Python makes to its environment at startup, so that the command does not inherit them."""

import os
import sys
from pathlib import Path

_COERCED_LOCALES = ("C.UTF-8", "C.utf8", "UTF-8")


def restore_locale() -> None:
    """Restores LC_CTYPE, which Python overwrites if the locale is C or is not installed (PEP 538)."""
    if os.environ.get("LC_CTYPE") in _COERCED_LOCALES:
        original = _original_ctype()
        if original is None:
            del os.environ["LC_CTYPE"]
        else:
            os.environ["LC_CTYPE"] = original


def _original_ctype() -> str | None:
    try:
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
    except OSError:
        return _equivalent_ctype()
    return next((entry.partition("=")[2] for entry in entries if entry.startswith("LC_CTYPE=")), None)


def _equivalent_ctype() -> str | None:
    """Returns a value with the same effect as the original one, for systems without /proc.

    Before 3.15, Python turns on UTF-8 mode by itself only if it has started in the C locale.
    """
    has_option = "utf8" in sys._xoptions  # noqa: SLF001 - documented despite its name
    is_explained = os.environ.get("LC_ALL") or os.environ.get("PYTHONUTF8") or has_option
    is_utf8_the_default = sys.version_info >= (3, 15)
    if is_explained or not sys.flags.utf8_mode or is_utf8_the_default:
        return os.environ["LC_CTYPE"]
    return None if os.environ.get("LANG", "") in ("", "C", "POSIX") else "C"
