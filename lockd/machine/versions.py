"""Names the state machine versions after their features, and lists the facts about each in VERSIONS.

A new command or rule takes effect once its version is in force, which `state.scalars.version` shows. The leader raises
that version when all members support it (lockd/raft/version_gate.py). A new rule must therefore check the version in
force, and a new command sets `since` in its row of apply.COMMANDS. A service that proposes such a command checks
apply.required_version() first, and returns an error if that version is not in force.
"""

from typing import NamedTuple

FIRST = 1
"""The original version. It covers every command and rule that names no later one."""

PACKED = 2
"""From this version on, log entries encode their commands with MessagePack instead of protobuf."""

MEMBERS = 3
"""From this version on, the log records the cluster's members, and ChangeMember can change them."""

QUOTAS = 4
"""From this version on, quotas can be set and are enforced."""

IDENTITY = 5
"""From this version on, the cluster has an ID, elections start with a pre-vote, and replicas compare state digests."""

MODES = 6
"""From this version on, there are semaphores and tree locks, and holds can be converted, taken over and asked for."""

HOLDERS = 7
"""From this version on, a hold in use is not a ticket, an agent can span sessions, and asks follow conversions."""

STEPS = 7
"""From this version on, waiters wait at gates (gates.py), and all work on queues is limited for each log entry."""

RUNS = 8
"""From this version on, a request can carry a key, and the state has run records and scheduled jobs (attempts.py)."""

STOPS = 9
"""From this version on, a holder can be told to stop before its lock is taken away (stopping.py)."""

SCHEDULES = 9
"""From this version on, jobs are due on the cluster clock (jobs.py), a grant that was never used is no attempt, other
keys cannot crowd out a job, records can be forgotten by prefix, and a holder can leave its lease to expire.
"""

LAPSES = 9
"""From this version on, an overdue lease cannot be used or renewed, and ends first if it blocks anyone (overdue.py)."""

FOREIGN_SESSIONS = 9
"""From this version on, closing another identity's session is refused instead of ignored (sessions.py)."""

LATE_RELEASES = 10
"""From this version on, releasing a hold that has lapsed, or that its holder has lost, does not skip its lock delay.
A lapsed hold cannot be asked for, and a release can leave a stopping hold alone (locking.py).
"""

FINISHED_HOLDS = 10
"""From this version on, a hold whose holder has finished is broken at once, without a stop or a lock delay."""

PLACEHOLDERS = 10
"""From this version on, the table of members may list a voter whose storage ID is not known (members.py)."""

RESENT_ATTEMPTS = 11
"""From this version on, a retry with the same attempt number takes over a waiting request (locking.py)."""

FAILURES = 11
"""From this version on, a run record says why its attempt failed, and a failure can be final (attempts.py)."""

FIXED_VOTERS = 11
"""Once this version is in force, no node runs a release that lets cluster.yml add voters."""

OVERLAPS = 11
"""From this version on, runs with different keys can overlap, and a record says when its period ends (attempts.py)."""

CLAIMS = 11
"""From this version on, a waiter without a request ID is granted only when its node claims the lock (locking.py)."""

LOST_HOLDS = 11
"""From this version on, a re-entrant hold ends as expired if any of its releases says that it was lost (locking.py)."""

BUSY_LOCKS = 12
"""From this version on, a waiter that is offered a lock has time to claim it, even during a backlog (transaction.py).
A node can also end a wait whose call is about to reach its deadline, without undoing a grant (locking.py).
"""

SESSION_WITHDRAWALS = 12
"""From this version on, an undelivered grant without a request ID is withdrawn in a session too (locking.py)."""

LIMIT_VARIABLE = "LOCKD_MAX_MACHINE_VERSION"
"""This environment variable holds the version back. Unlike a field of cluster.yml, it is ignored by older releases."""


class Version(NamedTuple):
    """Contains what the code outside the state machine knows about one version."""

    number: int
    feature: str = ""
    """What a caller is missing while the version is not in force. It is needed if any command requires the version."""
    is_on_demand: bool = False
    """Whether the leader enables the version only when a caller needs it, so that the upgrade can be rolled back until
    then. It enables any other version as soon as all members support it.
    """
    marker: str = ""
    """The key of a record that is stored with any state of this version or a later one, to stop older releases.

    They refuse a record of an unknown table and print its key, so the key is the error message. A leading "!" sorts it
    before the rows that they would report as damage. Versions after 8 have no marker: release 0.8 asks for an upgrade
    once it has decoded a newer state, and later releases read the stored version first.
    """
    risk: str = ""
    """What can go wrong while the version is pending, for `lockd doctor`."""


VERSIONS = {
    version.number: version
    for version in (
        Version(FIRST),
        Version(PACKED, marker="upgrade this node: it does not know the rules in force"),
        Version(MEMBERS, "membership changes"),
        Version(QUOTAS, "quotas", is_on_demand=True, marker="!upgrade this node: it does not know quotas"),
        Version(IDENTITY),
        Version(
            MODES,
            "semaphores, tree locks, conversions, takeovers or asks",
            is_on_demand=True,
            marker="!upgrade this node: it does not know semaphores and tree locks",
        ),
        Version(
            STEPS, risk="long queues can still stall the cluster, and a lock in use can be taken over with its token"
        ),
        Version(RUNS, "run records", marker="!upgrade this node: it does not know run records"),
        Version(SCHEDULES, "forgetting run records by prefix"),
        Version(LATE_RELEASES, risk="a holder that releases a lock which it has lost can skip the lock delay"),
        Version(
            CLAIMS,
            "recording why a run failed",
            risk="a wait without a request ID can be granted after its node has failed",
        ),
        Version(BUSY_LOCKS, risk="waits without a request ID can all time out on a busy lock"),
    )
}

ON_DEMAND = frozenset(number for number, version in VERSIONS.items() if version.is_on_demand)
