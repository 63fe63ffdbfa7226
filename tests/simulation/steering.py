"""Steers the search for each rare mutant to the faults that expose it, so that finding it needs no lucky seed.

Steering only fixes some fields of a seed's FaultMix. The checks stay the same, and lockd itself must pass them under
every mix in this file: `make mutants` repeats each failing seed without its mutant.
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


STEERING: dict[str, dict[str, Any]] = {
    "no-membership-barrier": only_of_members("remove_witness", always_pipelines=True),
    "lost-store-acks-count": only_of_members("lose_ahead"),
}
