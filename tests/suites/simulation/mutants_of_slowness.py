"""Switches off the rules that keep a slow cluster serving (docs/internals/engine.md)."""

import math
from unittest.mock import patch

from lockd.raft import leader_term, pending_calls, write_pace
from lockd.raft.engine.adapter import Engine
from lockd.raft.engine.messages import PreVoteGrant
from lockd.raft.engine.prevote import PreVote
from lockd.raft.outbox import Outbox
from lockd.raft.write_pace import WritePace
from tests.suites.simulation.mutants import Mutants


def _note_current_grant(self: PreVote, peer: int, message: PreVoteGrant) -> None:
    if message.round == self._round:
        self._grants.add(peer)


SLOWNESS: Mutants = {
    "slow-write-blocks": (lambda: patch.object(WritePace, "note_write", lambda *_: None), 3),
    "writing-follower-silent": (lambda: patch.object(Outbox, "send_now", lambda *_: None), 3),
    "hung-leader-stays": (lambda: patch.object(write_pace, "PATIENCE_WRITES", math.inf), 3),
    "leader-never-resumes": (lambda: patch.object(Engine, "_resume_if_heard", lambda *_: None), 3),
    "slow-voter-is-impatient": (lambda: patch.object(Engine, "wait_for_peers", lambda *_: None), 5),
    "late-pre-vote-ignored": (lambda: patch.object(PreVote, "note_grant", _note_current_grant), 3),
    "clock-entries-never-rest": (lambda: patch.object(leader_term, "IDLE_ROUNDS", 0), 3),
    "late-call-resent": (lambda: patch.object(pending_calls, "RESEND_ANSWERS", 0), 3),
}
