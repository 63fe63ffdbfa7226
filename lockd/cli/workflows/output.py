"""Formats what the commands of both workflow services print."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from lockd.cli.output.text import timestamp
from lockd.escape import escaped

EVENT_STATES_SHOWN_AS = {"submitted": "queued", "complete": "succeeded"}
"""Maps two of the event service's job states to the names that handovers use. `--state` accepts both names."""


def event_state(name: str) -> str:
    """Returns the word for one of the event service's job states, given its name in the protocol."""
    return EVENT_STATES_SHOWN_AS.get(name.lower(), name.lower())


def message_text(text: str) -> str:
    """Escapes a message for the terminal, but keeps its backslashes, because it may have SQL for the user to paste."""
    return escaped(text, keep="\\")


def excerpt(text: str) -> str:
    """Escapes a message for a row of a table, and shortens its URIs, which would fill the column."""
    return message_text(re.sub(r"\b(mysql|sqlite)://\S*/(?=\w)", ".../", text))


def report_line(report: Any) -> str:
    level = "" if report.level == "INFO" else f"{report.level}: "
    return f"{timestamp(report.time_ms)}  {level}{message_text(report.message)}"


def details(facts: Mapping[str, str], reports: Sequence[Any]) -> str:
    """Formats the facts about a job that have a value, which must be escaped already, and then its reports."""
    lines = [f"{name:10} {value}".replace("\n", f"\n{'':11}") for name, value in facts.items() if value]
    return "\n".join([*lines, "", "Reports", *(f"  {report_line(each)}" for each in reports)] if reports else lines)
