"""Formats what the commands of both workflow services print."""

from collections.abc import Mapping, Sequence
from typing import Any

from lockd.cli.output.text import timestamp
from lockd.escape import escaped


def message_text(text: str) -> str:
    """Escapes a message for the terminal, but keeps its backslashes, because it may have SQL for the user to paste."""
    return escaped(text, keep="\\")


def report_line(report: Any) -> str:
    level = "" if report.level == "INFO" else f"{report.level}: "
    return f"{timestamp(report.time_ms)}  {level}{message_text(report.message)}"


def details(facts: Mapping[str, str], reports: Sequence[Any]) -> str:
    """Formats the facts about a job that have a value, which must be escaped already, and then its reports."""
    lines = [f"{name:10} {value}" for name, value in facts.items() if value]
    return "\n".join([*lines, "", "Reports", *(f"  {report_line(each)}" for each in reports)] if reports else lines)
