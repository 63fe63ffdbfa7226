"""Steers the search for each rare mutant to the faults that expose it, so that finding it needs no lucky seed.

Steering only fixes some fields of a seed's FaultMix. The checks stay the same, and lockd itself must pass them under
every mix in this file: `make suite NAME=mutants` repeats each failing seed without its mutant.
"""

from typing import Any

RELIABLE = {"loss": 0.0, "lateness": 0.0, "late_kind": "", "deadly_writes": 0.0, "unlucky_leaders": 0.0, "clients": 6}
"""Leaves out the background faults, which keep most multi-step faults from reaching their last step."""


def only(*faults: str, **fields: Any) -> dict[str, Any]:
    """Returns the fields of a mix in which these faults are frequent, and no others occur."""
    return {**RELIABLE, "faults": faults, "between_faults_s": 0.7, **fields}


def only_of_members(*member_faults: str, **fields: Any) -> dict[str, Any]:
    """Returns the fields of a mix with these multi-step faults of members.py, and no other fault of a node."""
    return only("client_dies", **{"member_faults": member_faults, "between_faults_s": 2.0, "distance_s": 0.0, **fields})


def only_mistake(mistake: str) -> dict[str, Any]:
    """Returns the fields of a mix in which the operator keeps making one mistake."""
    return only("heal", mistakes=(mistake,) * 6, between_faults_s=60.0, late_s=0.1, clients=2)


RETRIES = only("client_sleeps", loss=0.1, lateness=0.2, late_s=1.0, repeats=0.3, distance_s=0.0)
"""Keeps the nodes up, but makes clients retry and wait for late answers."""

BUSY = only("heal", distance_s=0.0, repeats=0.0)
"""Leaves the cluster in peace, so that the clients get through as many locks as possible."""

FAILOVERS = only("restart", "crash_leader", "pause_leader", loss=0.1, distance_s=0.03, between_faults_s=1.5)
"""Breaks connections while calls are being committed, so that Python clients retry them through other nodes."""

DEPOSED_LEADERS = only("depose_leader", "overtake_leader", distance_s=0.0)

STEERING: dict[str, dict[str, Any]] = {
    "waiter-stays-to-deadline": {"distance_s": 0.03, "has_deadlines": True},
    "slow-leaders": only("slow_leader", between_faults_s=1.5, loss=0.02),  # a test uses this without a mutant
    "2": only("crash_all", between_faults_s=2.0),
    "4": only("lose_only_witness", distance_s=0.0, clients=2, always_pipelines=True),
    "6": only("overtake_leader", "cut_off_leader", compact_entries=8),
    "7": only("crash", deadly_writes=0.02, compact_entries=8),
    "10": only("crash_leader", "cut", "cut_off_leader", repeats=0.9, distance_s=0.03, loss=0.1),
    "12": DEPOSED_LEADERS,
    "stale-entry-moves-clock": DEPOSED_LEADERS,
    "clock-starts-at-propose": DEPOSED_LEADERS,
    "empty-node-votes": only("lose_only_witness", "crash_leader"),
    "reelected-keeps-clock": only("cut_off_leader", "pause_leader", "restart"),
    "early-timestamp": only("client_sleeps", "client_dies", "pause_leader", distance_s=0.0),
    "early-cancel-forgotten": only("heal", lateness=0.4, late_s=4.0, repeats=0.0, clients=4, is_hasty=True),
    "quotas-ignored": only("heal", has_quotas=True),
    "lease-from-answer": RETRIES,
    "drift-ignored": BUSY,
    "retry-gets-new-id": FAILOVERS,
    "release-not-retried": FAILOVERS,
    "abandoned-not-cancelled": BUSY | {"clients": 2},
    "slots-not-reserved": BUSY,
    "waiting-tree-ignored": BUSY,
    "replacement-in-two-steps": BUSY,
    "cancel-undoes-replacement": BUSY,
    "holders-never-pass": BUSY,
    "expired-hold-succeeds": BUSY,
    "success-in-two-steps": BUSY,
    "waiters-ignore-success": BUSY,
    "backlog-ignores-success": BUSY,
    "unused-grant-counts": BUSY | {"clients": 2},
    "failure-postpones-report": BUSY,
    "grant-records-dropped": RETRIES,
    "grant-includes-stop-time": RETRIES | {"loss": 0.2},
    "session-hides-taken": only("heal"),
    "any-release-confirms": only("heal"),
    "closed-session-confirms": only("heal"),
    "inner-release-confirms": only("heal"),
    "cluster-id-ignored": only_mistake("foreign directory"),
    "missing-id-trusted": only_mistake("foreign directory"),
    "outnumbered-node-serves": only_mistake("directory of a single node"),
    "vote-before-check": only_mistake("stale directory"),
    "rollback-ignored": only_mistake("stale directory"),
    "config-drops-majority": only_mistake("stale file"),
    "config-drops-two": only_mistake("stale file"),
    "no-pre-vote": only_mistake("one-way link"),
    "no-membership-barrier": only_of_members("remove_witness", always_pipelines=True, size=4),
    "lost-store-acks-count": only_of_members("lose_ahead", size=4, clients=2, faults=("heal",), between_faults_s=60.0),
    "storage-id-ignored": only_of_members("lose_deposer", size=4),
    "new-store-votes": only_of_members("replace_unheard", size=4),
    "lagging-node-campaigns": only_of_members("remove_unheard", size=6),
    "commit-index-not-stored": only_of_members("remove_unheard", size=6),
    "removed-node-stops-early": only_of_members("remove_other_of_two", size=2),
    "removed-commit-ignored": only_of_members("remove_other_of_two", size=2, clients=2),
    "removed-leader-stays": only_of_members("remove_heir", size=4),
    "candidate-keeps-votes": only_of_members("remove_candidate", size=4),
}
