"""Finds replicas whose state has diverged, by comparing digests of the state at the same log index.

From time to time the leader marks an entry as a checkpoint. A node that applies it takes a view of its store, adds the
changes that are not stored yet, and hashes the result in small slices in the worker thread. It keeps serving meanwhile.
The digest goes to all peers with the next status message.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

from lockd.machine.state import State
from lockd.machine.tables import TABLES
from lockd.raft import codec
from lockd.raft.journal import WriteBatch
from lockd.raft.membership.members import Members
from lockd.raft.ports import Offload, Store, View
from lockd.raft.safeguards.problems import Problem, ProblemKind
from lockd.raft.tasks import Tasks

SLICE_RECORDS, SLICE_PAUSE_S = 500, 0.005
"""The worker hashes this many records at a time, and then leaves the interpreter to the event loop for a while."""

RECORDS_PER_GAP_S = 20_000
"""A large state is compared less often: the minimum gap between checkpoints is one second per this many records."""

ROUTINE_GAPS = 6
"""If all followers have answered the last checkpoint, the next one comes after this many minimum gaps."""

DIGESTS_KEPT = 4
"""A node keeps its last digests, so that it can compare them with those of a slower peer."""

_DIGEST_BYTES = 16


class Digest(NamedTuple):
    """The hash of a node's state after one log entry."""

    log_index: int = 0
    value: bytes = b""


class Digests:
    """Computes this node's digests, and compares them with those of its peers."""

    def __init__(
        self,
        members: Members,
        store: Store,
        batch: WriteBatch,
        offload: Offload,
        tasks: Tasks,
        gap_s: float,
        now: float,
    ) -> None:
        self._members, self._store, self._batch = members, store, batch
        self._offload, self._tasks, self._gap_s = offload, tasks, gap_s
        self._own: dict[int, bytes] = {}
        self._peer_digests: dict[int, Digest] = {}
        self._checkpoint, self._checkpoint_at = 0, now
        self._is_hashing = False
        self.latest = Digest()
        """The digest of this node's state at the most recent checkpoint that it has hashed."""
        self.mismatches: dict[int, Digest] = {}
        """The peers whose digest differed from this node's at the last comparison, each with that digest."""

    @property
    def is_outvoted(self) -> bool:
        """Whether a majority of the voters agrees on a state that this node lacks. A restart does not clear it."""
        return self._members.journal.is_diverged

    def is_due(self, state: State, followers: Iterable[int], now: float) -> bool:
        """Returns whether the leader should mark its next entry as a checkpoint, given its connected followers."""
        answered = [self._peer_digests.get(peer, Digest()).log_index for peer in followers]
        if not answered or self._is_hashing or now - self._checkpoint_at < self._gap_s:
            return False
        records = sum(len(getattr(state, table)) for table in TABLES[1:])
        gaps = (now - self._checkpoint_at) / max(self._gap_s, records / RECORDS_PER_GAP_S)
        if not self._checkpoint or any(index != self._checkpoint for index in answered):
            return gaps >= 1
        return gaps >= ROUTINE_GAPS and self._members.journal.applied > self._checkpoint

    def start(self, index: int, state: State, now: float) -> None:
        """Begins to hash the state. Call this right after the checkpoint at `index` was applied."""
        self._checkpoint, self._checkpoint_at = index, now
        if self._is_hashing:
            return
        unstored = {key: value for key, value in self._batch.records.items() if key.startswith(codec.STATE)}
        unstored.update(map(codec.encode_change, state.pending_changes()))
        # The version markers are not part of the state.
        unstored.update(dict.fromkeys(codec.version_markers(state.scalars.version)))
        self._is_hashing = True
        self._tasks.start(self._hash(index, self._store.view(), unstored))

    async def _hash(self, index: int, view: View, unstored: Mapping[bytes, bytes | None]) -> None:
        records, total = _overlaid(view, unstored), 0
        try:
            while part := await self._offload(partial(_sum_of_hashes, islice(records, SLICE_RECORDS))):
                total += part
                await asyncio.sleep(SLICE_PAUSE_S)
        finally:
            self._is_hashing = False
            view.close()
        self.latest = Digest(index, (total % 256**_DIGEST_BYTES).to_bytes(_DIGEST_BYTES, "big"))
        self._own[index] = self.latest.value
        if len(self._own) > DIGESTS_KEPT:
            del self._own[min(self._own)]
        self._compare()

    def note(self, peer: int, digest: Digest) -> None:
        """Compares a peer's newest digest with this node's, now or when this node has computed its own."""
        if digest != self._peer_digests.get(peer):
            self._peer_digests[peer] = digest
            self._compare()

    def _compare(self) -> None:
        voters, matching = self._members.config.voters, {self._members.me}
        for peer, digest in self._peer_digests.items():
            own = self._own.get(digest.log_index)
            if own == digest.value:
                self.mismatches.pop(peer, None)
                matching.add(peer)
            elif own is not None:
                self.mismatches[peer] = digest
        others = Counter(digest for peer, digest in self.mismatches.items() if peer in voters)
        if 2 * max(others.values(), default=0) > len(voters):
            self._members.journal.set_diverged(is_diverged=True)
        elif 2 * len(matching & voters.keys()) > len(voters):
            self._members.journal.set_diverged(is_diverged=False)

    def problems(self) -> Iterator[Problem]:
        """Yields a problem for this node if the majority disagrees with it, and else one for each peer that does."""
        me, mismatches = self._members.me, sorted(self.mismatches.keys() & self._members.followers)
        if self.is_outvoted:
            yield Problem(
                ProblemKind.DIVERGED,
                me,
                f"The state of node {me} has diverged from that of the majority. It serves no clients. Stop it, move "
                "its data directory aside, and start it again: it copies the state from the others.",
            )
            return
        for peer in mismatches:
            yield Problem(
                ProblemKind.DIVERGED,
                peer,
                f"The state of node {peer} has diverged from that of node {me}, although both applied the same log. "
                "`lockd doctor` shows which nodes agree.",
            )


def _overlaid(view: View, unstored: Mapping[bytes, bytes | None]) -> Iterator[tuple[bytes, bytes]]:
    """Yields the records of the state as they would be stored after the next write, in no particular order."""
    yield from (record for record in view.scan(codec.STATE) if record[0] not in unstored)
    yield from ((key, value) for key, value in unstored.items() if value is not None)


def _sum_of_hashes(records: Iterable[tuple[bytes, bytes]]) -> int:
    """Returns the sum of the records' hashes, which does not depend on their order. It is 0 if there are none."""
    hashes = (blake2b(b"%d %b%b" % (len(key), key, value), digest_size=_DIGEST_BYTES) for key, value in records)
    return sum(int.from_bytes(each.digest(), "big") for each in hashes)
