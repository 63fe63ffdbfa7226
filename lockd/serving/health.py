"""Defines the result of a process's health checks."""

from collections.abc import Mapping

Checks = Mapping[str, str]
"""Maps the name of each health check to its failure message, which is empty if the check passes."""


def all_pass(checks: Checks) -> bool:
    return not any(checks.values())
