"""Describes the commands that the nodes' Redis ports have refused, because many applications hide those errors."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from lockd.access.redis_refusals import Cause
from lockd.wording import counted

if TYPE_CHECKING:
    from lockd_client import Status


def refused_commands(statuses: Sequence[Status]) -> Iterator[tuple[str, str]]:
    """Yields the problem and its fix, for each node and each cause of a recent refusal."""
    for status in statuses:
        for cause in Cause:
            if count := status.recently_refused.get(cause.counter):
                commands = counted(count, "Redis command")
                yield (
                    f"node {status.node_id} refused {commands} in the last 5 minutes, because {cause.problem}",
                    f"{cause.remedy} The node's log names the client and the command, under 'Redis command refused'.",
                )
