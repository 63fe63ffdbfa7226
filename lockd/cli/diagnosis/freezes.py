"""Finds the freezes that a restore has brought back, which `lockd doctor` mentions. They never expire."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from lockd.cli.filters import visible_prefixes
from lockd.cli.output.hints import thaw_line
from lockd.cli.output.locks import is_freeze
from lockd.diagnosis.health import StatusResult
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, LockdClient

BEFORE_ANY_RESTORE = 10_000_000_000
"""Every release starts the fencing tokens of a restored cluster above this."""


def restored_freezes(client: LockdClient, answers: tuple[StatusResult, ...]) -> list[Holder]:
    """Returns the freezes from the backup that the caller may see, or none if the cluster cannot say."""
    from lockd_client import LockdError, Mode

    statuses = [answer.status for answer in answers if answer.status]
    is_restored = any(status.restored_from or status.restored_token for status in statuses)
    if not is_restored or not any(status.role == "leader" for status in statuses):
        return []
    last = max(BEFORE_ANY_RESTORE, *(status.restored_token for status in statuses))
    try:
        held = (each for prefix in visible_prefixes(client, "") for each in client.list(prefix, mode=Mode.EXCLUSIVE))
        return [holder for holder in held if holder.token <= last and is_freeze(holder)]
    except LockdError:
        return []


def describe_freezes(freezes: list[Holder]) -> Iterator[str]:
    for freeze in freezes:
        who = escaped(f"{freeze.owner}: {freeze.reason}")
        yield f"The freeze of {escaped(freeze.tree)} ({who}) came back with the backup that was restored."
        yield f"    If it had been thawed since, thaw it again: {thaw_line(freeze.tree)}"
