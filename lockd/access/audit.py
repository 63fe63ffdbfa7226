"""Writes one line to the audit log for each administrative action.

A line never contains a secret. An access token from cluster.yml is identified only by a short digest of its hash. A
broken hold is also published as a lock event.
"""

import structlog

from lockd.access.rules import rule_of
from lockd.logs.setup import AUDIT_LOGGER
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.raft.errors import RaftError
from lockd.serving.caller import Caller

log = structlog.get_logger(AUDIT_LOGGER)


def log_command(command: c.Command, outcome: o.Outcome | RaftError, peer: str, identity: str, credential: str) -> None:
    """Logs an audited command with its outcome. The node that received the call does this once."""
    describe = rule_of(command).audit
    entry = describe(command, outcome) if describe else None
    if entry is None:
        return
    event, succeeded, fields = entry
    if succeeded:
        result = "done"
    elif isinstance(outcome, o.Refusal):
        result = outcome.name
    else:
        result = type(outcome).__name__
    log.info(event, **{"outcome": result, "identity": identity, "credential": credential, "peer": peer, **fields})


def log_action(event: str, outcome: str, caller: Caller, **fields: object) -> None:
    """Logs an administrative action that does not go through the Raft log. `outcome` is "done" or describes the
    failure.
    """
    log.info(event, outcome=outcome, identity=caller.identity, credential=caller.credential, peer=caller.peer, **fields)
