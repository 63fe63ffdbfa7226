"""Detects a `TZ` variable that the C library does not understand, and silently treats as UTC."""

import os
import re

_FOLDERS = ("/usr/share/zoneinfo", "/usr/lib/zoneinfo", "/usr/share/lib/zoneinfo", "/etc/zoneinfo", "/share/zoneinfo")
_UTC_NAMES = ("", "UTC", "GMT", "Etc/UTC", "Etc/GMT")
_POSIX_RULE = r"([A-Za-z]{3,}|<[-+A-Za-z0-9]{3,}>)[-+]?[0-9]"


def unknown_zone() -> str:
    """Returns the value of `TZ` if it is neither a zone in the system's database nor a rule such as `EST5`."""
    value = os.environ.get("TZ", "")
    name = value.removeprefix(":")
    if name in _UTC_NAMES or re.match(_POSIX_RULE, name):
        return ""
    folders = (os.environ["TZDIR"],) if os.environ.get("TZDIR") else _FOLDERS
    return "" if any(os.path.isfile(os.path.join(folder, name)) for folder in folders) else value
