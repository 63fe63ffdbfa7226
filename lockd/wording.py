"""Formats durations, times, counts and shell commands for the messages of the command line and the nodes."""

import shlex
import time
from collections.abc import Iterable
from datetime import datetime

from lockd.escape import escaped

_TENTHS_BELOW_S = 10.0


def duration(seconds: float) -> str:
    """Formats a duration with its two largest units, such as 0.4s, 45s, 1m03s, 2h05m or 3d04h."""
    if 0 < seconds < _TENTHS_BELOW_S:
        return f"{seconds:.1f}s"
    total = max(0, int(seconds))
    for size, unit, part, part_unit in ((86400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if total >= size:
            return f"{total // size}{unit}{total % size // part:02}{part_unit}"
    return f"{total}s"


def log_time() -> str:
    """Returns the current local date and time, for messages that may end up in a log."""
    return time.strftime("%Y-%m-%d %H:%M:%S")


def time_of_day(later: float = 0.0) -> str:
    """Returns the local time of day that is `later` seconds from now."""
    return time.strftime("%H:%M:%S", time.localtime(time.time() + later))


def timestamp(unix_ms: int) -> str:
    """Formats a Unix time as a local date and time. Returns an empty string for 0, which means "not yet"."""
    return f"{datetime.fromtimestamp(unix_ms / 1000).astimezone():%Y-%m-%d %H:%M:%S}" if unix_ms else ""


def actor(label: str, identity: str) -> str:
    """Names who has done something. Anyone can give any label, so the authenticated identity comes first."""
    return f"{identity} (label {label})" if identity and label and identity != label else identity or label


def counted(count: int, noun: str) -> str:
    """Returns a count with its noun in the singular or plural, such as `1 lock` or `3 locks`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def no_quorum(up: int, total: int) -> str:
    """Returns a message that `up` of `total` nodes are not a quorum. It is empty if they are, or if `up` is 0."""
    if not 0 < up <= total // 2:
        return ""
    needed = total // 2 + 1
    return (
        f"no quorum: {nodes_up(up, total)}, but {needed} are required. No lock can be granted or released until "
        f"{needed - up} more {'is' if needed - up == 1 else 'are'} up"
    )


def nodes_up(up: int, total: int) -> str:
    """Says how many nodes are running, as in `1 of 3 nodes is up`."""
    return f"1 of {counted(total, 'node')} is up" if up == 1 else f"{up} of {total} nodes are up"


def shell_word(text: str) -> str:
    """Quotes a string as one word for bash, and escapes any unprintable characters."""
    if text.isprintable():
        return shlex.quote(text)
    return "$'" + escaped(text).replace("'", "\\'") + "'"


def shell_command(command: str, name: str = "", options: str = "", more: Iterable[str] = ()) -> str:
    """Returns a lockd command to suggest.

    `name` is quoted, and moved behind `--` if it looks like an option. The other arguments are used as they are.
    """
    rest = [options, *more]
    words = [*rest, "--", shell_word(name)] if name.startswith("-") else [name and shell_word(name), *rest]
    return " ".join(filter(None, ["lockd", command, *words]))
