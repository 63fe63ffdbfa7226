"""Parses the durations that people write on command lines and in files."""

import re
from contextlib import suppress

SECONDS_MAX = 1e9  # Much longer durations would overflow the protocol's fields.
DAY_S = 86400

_UNITS_S = {"d": DAY_S, "h": 3600, "min": 60, "ms": 0.001, "m": 60, "s": 1}  # "min" and "ms" must precede "m".
_TERM = re.compile(rf"([0-9]+(?:\.[0-9]+)?) ?({'|'.join(_UNITS_S)}) ?")


def parse_units(text: str) -> float | None:
    """Returns the seconds in a duration with units, such as `5m` or `1h30m`, or None if the text is not one."""
    if not text or _TERM.sub("", text):
        return None
    return sum(float(number) * _UNITS_S[unit] for number, unit in _TERM.findall(text))


def parse_duration(text: str) -> float:
    """Returns the seconds in a plain number or in a duration with units, or raises ValueError."""
    with suppress(ValueError):
        return float(text)
    seconds = parse_units(text)
    if seconds is None:
        raise ValueError(f"{text!r} is not a duration, such as 90 (seconds), 5m or 1h30m")
    return seconds
