"""What a cluster begins with that is made from a backup.

Between the backup and the end of the old cluster anything may have happened that nobody remembers: locks were granted
and released, sessions opened, requests done. So nothing that was numbered there may be numbered so again, and nobody
who still believes in a hold or a session of that time may find a stranger's under its number
(docs/adr/0035-a-restored-cluster-begins-far-ahead.md).
"""

import secrets
from dataclasses import dataclass

from msgspec.structs import replace

from lockd.machine.constants import TOKEN_MAX
from lockd.machine.state import State
from lockd.machine.versions import IDENTITY
from lockd.raft.codec import encode_change, newer_rules
from lockd.raft.journal import NO_OP, Journal, OpenBatch, Restored
from lockd.raft.ports import Store

AHEAD = 10_000_000_000
AHEAD_PER_S = 100_000
"""Tokens, session IDs and revisions of a restored cluster start from the wall clock: AHEAD_PER_S for each second since
1970, plus AHEAD for each restore in the cluster's ancestry. No cluster hands out numbers that fast. So a later restore
starts above all numbers of an earlier one, from whichever backup of the same cluster that was made.
"""

IDS_AHEAD = 100_000
"""Of callers' tokens and of the registry, which people type and programs page through."""

GENERATION = 2**33
"""Terms of two clusters from one backup differ by this or more. Nodes do not believe a peer that is so far ahead
(engine.TERM_JUMP_MAX): one that comes back with an old disk has no voice in the new cluster, and no ear for it.
"""

_GENERATIONS = 2**12


class ClockBehind(Exception):
    """This machine's clock shows a time before the backup was taken."""


@dataclass(frozen=True, slots=True)
class Change:
    """What became of the state."""

    first_token: int
    """No token of the new cluster is lower."""
    longest_ttl_ms: int
    """Of the leases: so long may somebody believe to hold what the old cluster granted last."""


def go_ahead(state: State, age_ms: int, now_ms: int, *, keeps_tokens: bool) -> Change:
    """Turn a backup's state into that of a new cluster with a new ID. Raises ClockBehind.

    `age_ms` is the time since the backup was taken, and `now_ms` is the Unix time. What was held stays held, with its
    token. Each lease begins anew, so that it outlives what its holder believes.
    """
    if age_ms < 0:
        raise ClockBehind
    scalars = state.scalars
    ancestors = (scalars.cluster_id, *scalars.restored_from)
    by_clock = AHEAD * len(ancestors) + AHEAD_PER_S * now_ms // 1000

    def further(number: int) -> int:
        """The second term is the greater one only if the clock was wrong at this restore or at an earlier one."""
        return max(by_clock, number + AHEAD + AHEAD_PER_S * age_ms // 1000)

    state.set_scalars(
        version=max(scalars.version, IDENTITY),
        cluster_id=1 + secrets.randbelow(2**64 - 1),
        restored_from=ancestors,
        last_token=min(further(scalars.last_token), TOKEN_MAX),
        last_lease=further(scalars.last_lease),
        revision=further(scalars.revision),
        last_entry_id=scalars.last_entry_id + IDS_AHEAD,
        last_credential=scalars.last_credential + IDS_AHEAD,
        member_changes=0,
    )
    state.members.clear()  # a new cluster begins with the nodes of its cluster.yml
    leases = list(state.leases.values())
    for lease in leases:
        deadline_ms = scalars.clock_ms + lease.ttl_ms
        if not lease.ending and deadline_ms > lease.deadline_ms:
            state.put_lease(replace(lease, deadline_ms=deadline_ms))
    for node in list(state.nodes.values()):
        state.put_node(replace(node, ending=True))  # calls that it had parked have gone with it
    if not keeps_tokens:
        for credential in list(state.credentials.values()):
            state.drop_credential(credential)
    longest_ms = max((max(lease.ttl_ms, state.remaining_ms(lease.id)) for lease in leases), default=0)
    return Change(state.scalars.last_token + 1, longest_ms)


def founding_records(state: State, blank: Store, index: int, quiet_ms: int) -> dict[bytes, bytes]:
    """The store of the one node that brings the state into its new cluster. index: of the backup."""
    batch = OpenBatch()
    journal = Journal(blank, batch)
    term = (state.scalars.epoch // GENERATION + 1 + secrets.randbelow(_GENERATIONS)) * GENERATION
    index = max(index, 2)  # a log that ends at 1 is an empty one
    state.set_scalars(cluster_since=index)
    journal.add(NO_OP, index, term)
    journal.setCurrentTerm(term, None)
    journal.setRaftCommitIndex(index)
    journal.applied = index
    journal.note_state(is_stored=True)
    journal.set_restored(Restored(term, index, quiet_ms))
    for change in state.all_records():
        batch.put(*encode_change(change))
    batch.records |= newer_rules(state.scalars.version)
    return {key: value for key, value in batch.take().items() if value is not None}
