"""Switches off the rules that keep a slow cluster serving (docs/internals/engine.md)."""

import math
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from lockd.raft import leader, leader_term, pending_calls, pipeline, write_pace
from lockd.raft.engine.adapter import Engine
from lockd.raft.engine.messages import PreVoteGrant
from lockd.raft.engine.prevote import PreVote
from lockd.raft.outbox import Outbox
from lockd.raft.peer_messages import Content
from lockd.raft.replica import STILL_WRITING, Replica
from lockd.raft.write_pace import WritePace
from tests.suites.simulation.mutants import Mutants


def _note_current_grant(self: PreVote, peer: int, message: PreVoteGrant) -> None:
    if message.round == self._round:
        self._grants.add(peer)


def _silent_follower(self: Outbox, peer: int, term: int, content: Content) -> None:
    if content is not STILL_WRITING:
        self._send([(peer, term, content)])


def _ignore(*_arguments: object) -> None:
    pass


def _replacing(owner: object, name: str, replacement: object) -> Callable[[], Any]:
    return lambda: patch.object(owner, name, replacement)


SLOWNESS: Mutants = {
    "slow-write-blocks": (_replacing(WritePace, "note_write", _ignore), 3),
    "writing-follower-silent": (_replacing(Outbox, "send_now", _silent_follower), 3),
    "hung-leader-stays": (_replacing(write_pace, "PATIENCE_WRITES", math.inf), 3),
    "calls-wait-for-follower": (_replacing(Replica, "_acknowledges_first", replacement=True), 3),
    "leader-never-resumes": (_replacing(Engine, "_resume_if_heard", _ignore), 3),
    "slow-voter-is-impatient": (_replacing(Engine, "wait_for_peers", _ignore), 5),
    "late-pre-vote-ignored": (_replacing(PreVote, "note_grant", _note_current_grant), 3),
    "clock-entries-never-rest": (_replacing(leader_term, "IDLE_ROUNDS", 0), 3),
    "fast-rounds-remembered": (_replacing(pipeline, "ROUNDS_KEPT_S", math.inf), 3),
    "slow-entries-stay-small": (_replacing(leader, "SLOW_DISK_BATCHES", 1), 3),
    "late-call-resent": (_replacing(pending_calls, "RESEND_ANSWERS", 0), 3),
}
