"""Finds the lines that cronie, BusyBox or supercronic would run differently from Debian's cron, which lockd follows.

An ordinary Debian crontab must get no warning. What only the others accept, such as seconds, is an error in the parser.
"""

import os
import re
import shutil
from collections.abc import Iterator

VARIABLES_APPLY_BELOW = "a variable applies only to the jobs below it. In supercronic, it applies to all"


def differences(fields: str, command: str, *, has_every_weekday: bool) -> Iterator[str]:
    """Yields a warning for each difference, given a line's five time fields and the rest of it as it was written."""
    if "\\\\" in command:
        yield (
            "two backslashes become one before the shell sees them, as in Debian's cron, whereas cronie, BusyBox and "
            "supercronic keep both. To pass one to a program, write it once in single quotes"
        )
    elif command.endswith("\\"):
        yield "a backslash does not continue the line, as it does in BusyBox. Join the lines"
    if re.match(r"-[nq]\s", command):
        yield f"{command[:2]} is passed to the shell, so the job will fail. Only cronie and BSD know it. Remove it"
    yield from _day_differences(fields, has_every_weekday)


def uses_variable(command: str, name: str) -> bool:
    """Returns whether a command expands a variable that it would not otherwise have."""
    word = re.escape(name)
    is_expanded = re.search(rf"\$\{{?{word}\b", command)
    return bool(is_expanded) and name not in os.environ and not re.search(rf"\b{word}=", command)


def _day_differences(fields: str, has_every_weekday: bool) -> Iterator[str]:
    day, weekday = fields.split()[2::2]
    if day.startswith("*/") and day != "*/1" and _has_busybox_cron():
        yield f"{day} counts the days of the month from 1, but this host's BusyBox counts from 0. List the days instead"
    if {day, weekday} & {"*", "*/1"}:
        return
    if day.startswith("*") or weekday.startswith("*"):
        yield (
            "a day must match both day fields, because one of them begins with *. In BusyBox and supercronic, it only "
            "has to match one"
        )
    elif has_every_weekday:
        yield (
            f"the job runs every day, because a day only has to match one of {day} and {weekday}. BusyBox reads "
            f"{weekday} as *"
        )


def _has_busybox_cron() -> bool:
    return os.path.basename(os.path.realpath(shutil.which("crond") or os.devnull)) == "busybox"
