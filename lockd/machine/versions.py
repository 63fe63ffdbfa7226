"""What came with which version of the machine.

A new command or rule takes effect once the version that brought it is in force: `state.scalars.version`. A leader
raises that when all members know it (lockd/raft/version_gate.py). So a new rule begins with a look at the version in
force, and a new command stands in SINCE. Whoever proposes such a command asks is_in_force() first, and says
so if it is not.
"""

from collections.abc import Mapping

from lockd.machine.commands import ChangeMember, Command, ListQuotas, SetQuota
from lockd.machine.state import State

FIRST = 1
"""The version of all that has no other one."""

PACKED = 2
"""Entries have their commands packed."""

MEMBERS = 3

QUOTAS = 4

IDENTITY = 5
"""The cluster has an ID, nodes hold a pre-vote before each election, and replicas compare digests of their state."""

ON_DEMAND = frozenset({QUOTAS})
"""A leader raises the version to one of these only when a caller needs it, so that an upgrade can be undone until then.
It raises to any other version as soon as all members know it.
"""

SINCE: Mapping[type[Command], int] = {ChangeMember: MEMBERS, SetQuota: QUOTAS, ListQuotas: QUOTAS}
"""Commands that came later."""


def is_in_force(state: State, kind: type[Command]) -> bool:
    """Whether all members know this command. It must not enter the log before."""
    return SINCE.get(kind, FIRST) <= max(state.scalars.version, FIRST)
