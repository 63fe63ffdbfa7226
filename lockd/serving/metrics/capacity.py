"""Compares what a node or service uses with its effective limits, and warns before one is reached."""

from collections.abc import Iterable
from typing import NamedTuple

import structlog

log = structlog.get_logger("lockd")

WARNING_RATIO = 0.8
REMIND_S = 3600.0


class Usage(NamedTuple):
    """Describes how much of one resource is in use. `resource` is its label in the metrics."""

    resource: str
    used: int
    limit: int
    advice: str

    def message(self, subject: str) -> str:
        """Returns the warning. Its first sentence is the problem, and the rest is the remedy."""
        return f"{subject} has {self.used} {self.resource.replace('_', ' ')}, of at most {self.limit}. {self.advice}"


class Capacity:
    """Keeps the latest measurements for the metrics and the status, and logs those near their limits every hour."""

    def __init__(self, subject: str) -> None:
        self._subject = subject
        self._remind_at: dict[str, float] = {}
        self.usages: list[Usage] = []
        self.nearly_full: list[Usage] = []

    def update(self, usages: Iterable[Usage], now: float) -> None:
        self.usages = [usage for usage in usages if usage.limit]
        self.nearly_full = [usage for usage in self.usages if usage.used > WARNING_RATIO * usage.limit]
        for usage in self.nearly_full:
            if now >= self._remind_at.get(usage.resource, now):
                self._remind_at[usage.resource] = now + REMIND_S
                log.warning(usage.message(self._subject))
