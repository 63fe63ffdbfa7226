"""Recognises the eHive job that lockd created for an event.

A job's id is not enough, because ids start at 1 again when a pipeline's database is created anew.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from lockd.workflows.event.ehive import perl
from lockd.workflows.event.portable import is_same_json
from lockd.workflows.passwords import mask_passwords

REPEATS: Final = "repeats_job"
"""Only the input of a job that runs an event's process again has this key."""


@dataclass(frozen=True, slots=True)
class Origin:
    """Describes the eHive job that was created for one event and one process."""

    analysis: str
    event: Mapping[str, Any]
    timestamp: str | None
    """The unique timestamp in the job's input. It is None for a job from before 0.11, which did not store it."""
    repeats: int = 0
    """The id of the event's first eHive job, if this one runs the process again."""

    @property
    def input(self) -> Mapping[str, Any]:
        """The input with which the job is created."""
        return {"event": self.event, "timestamp": self.timestamp} | ({REPEATS: self.repeats} if self.repeats else {})

    def matches(self, analysis: str, input: Any) -> bool:
        """Returns whether a job with this analysis and this parsed input is the one that was created for the event."""
        if not isinstance(input, dict):
            return False
        if self.timestamp is not None:
            return bool(input.get("timestamp") == self.timestamp)
        return analysis == self.analysis and is_same_json(_comparable(self.event), _comparable(input.get("event")))


def _comparable(event: Any) -> Any:
    """Returns an event as Perl sees it, and with its passwords masked like those of a finished job."""
    return perl.read(perl.write(mask_passwords(event)))
