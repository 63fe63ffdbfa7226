"""Recognises the eHive job that lockd created for an event.

A job's id is not enough, because ids start at 1 again when a pipeline's database is created anew.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from lockd.workflows.event.ehive import perl
from lockd.workflows.passwords import mask_passwords


@dataclass(frozen=True, slots=True)
class Origin:
    """Describes the eHive job that was created for one event and one process."""

    analysis: str
    event: Mapping[str, Any]
    timestamp: str | None
    """The unique timestamp in the job's input. It is None for a job from before 0.11, which did not store it."""

    @property
    def input(self) -> Mapping[str, Any]:
        """The input with which the job is created."""
        return {"event": self.event, "timestamp": self.timestamp}

    def matches(self, analysis: str, input: Any) -> bool:
        """Returns whether a job with this analysis and this parsed input is the one that was created for the event."""
        if not isinstance(input, dict) or not _is_same(self.event, input.get("event")):
            return False
        # The timestamp still identifies the job if its process has been given another analysis since.
        return analysis == self.analysis if self.timestamp is None else input.get("timestamp") == self.timestamp


def _is_same(event: Mapping[str, Any], found: Any) -> bool:
    """Compares events as Perl sees them. The passwords of a finished job's event have been masked."""
    return perl.write(event) == perl.write(found) or (
        perl.write(mask_passwords(event)) == perl.write(mask_passwords(found))
    )
