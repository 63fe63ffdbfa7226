"""Names the state machine versions after the features that they introduced.

A new command or rule takes effect once its version is in force, which `state.scalars.version` shows. The leader raises
that version when all members support it (lockd/raft/version_gate.py). A new rule must therefore check the version in
force, and a new command sets `since` in its row of apply.COMMANDS. A service that proposes such a command checks
apply.required_version() first, and returns an error if that version is not in force.
"""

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
"""From this version on, a request can carry a key, and the state has run records and periodic jobs (attempts.py)."""

STOPS = 9
"""From this version on, a holder can be told to stop before its lock is taken away (stopping.py)."""

SCHEDULES = 9
"""From this version on, jobs are due on the cluster clock (jobs.py), a grant that was never used is no attempt, other
keys cannot crowd out a job, records can be forgotten by prefix, and a holder can leave its lease to expire.
"""

LAPSES = 9
"""From this version on, an overdue lease cannot be used or renewed, and ends first if it blocks anyone (overdue.py)."""

LIMIT_VARIABLE = "LOCKD_MAX_MACHINE_VERSION"
"""This environment variable holds the version back. Unlike a field of cluster.yml, it is ignored by older releases."""

ON_DEMAND = frozenset({QUOTAS, MODES})
"""The leader enables these versions only when a caller needs them, so that the upgrade can be rolled back until then.
It enables any other version as soon as all members support it.
"""
