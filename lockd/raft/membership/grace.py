"""Describes the grace period, during which a restored cluster grants nothing."""

import math
from typing import NamedTuple

from lockd.wording import duration


class Grace(NamedTuple):
    """A grace period that is running. The node on which the backup was restored times it."""

    node: int
    remaining_ms: int

    @property
    def message(self) -> str:
        """The explanation for a caller or an operator. It counts whole minutes, so that the nodes agree on its text."""
        remaining = duration(60 * math.ceil(self.remaining_ms / 60_000))
        return (
            f"The cluster was restored from a backup and grants nothing for up to {remaining} more, because locks that "
            "were acquired after the backup may still be in use. Once all their holders have been stopped, end this "
            "grace period with `lockd grace --end`."
        )
