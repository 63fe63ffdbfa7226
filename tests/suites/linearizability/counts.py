"""Counts what happened in a history, so that a run which has tested nothing cannot pass."""

from collections.abc import Sequence

from tests.suites.linearizability.history import Call, IsLocked, List, Lock, Unlock

OPTIONAL = ("withdrawals",)
"""These depend on a race, so a run need not have any."""


def count(history: Sequence[Call]) -> dict[str, int]:
    """Returns the number of events of each kind. A hold has expired if its client could not release it."""
    operations = [call.operation for call in history]
    outcomes = [each.outcome for each in operations if isinstance(each, Lock)]
    unlocks = [each for each in operations if isinstance(each, Unlock)]
    released = {unlock.token for unlock in unlocks if unlock.outcome == "RELEASED"}
    return {
        "grants": outcomes.count("GRANTED") + outcomes.count("LOST"),
        "refusals": outcomes.count("HELD_BY_OTHER"),
        "releases": len(released),
        "expiries": len({unlock.token for unlock in unlocks} - released) + outcomes.count("LOST"),
        "withdrawals": outcomes.count("WITHDRAWN"),
        "retried writes": sum(len(call.nodes) > 1 for call in history),
        "calls on streams": sum(not call.nodes for call in history),
        "IsLocked calls": sum(isinstance(each, IsLocked) for each in operations),
        "List calls": sum(isinstance(each, List) for each in operations),
    }


def missing(history: Sequence[Call]) -> list[str]:
    """Returns the kinds of event that every run needs, and that this history lacks."""
    return [kind for kind, number in count(history).items() if not number and kind not in OPTIONAL]
