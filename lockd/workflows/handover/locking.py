"""Locks the databases of a handover, each by its address and by its identity.

Users' own programs and older services take the first lock. The second excludes handovers that use another address.
"""

from collections.abc import Collection

from lockd.workflows.databases import Address
from lockd.workflows.databases.identity import identity_of
from lockd.workflows.steps import Run

IDENTITY_PREFIX = "job:handover:database/"
"""A token that may run handovers covers this prefix. No handover's own lock has it, because an ID has no slash."""


def lock_databases(run: Run, *, exclusive: Collection[Address] = (), shared: Collection[Address] = ()) -> None:
    """Acquires both locks of each database. Unlocking its `resource` releases both. Raises Failed or TryAgain."""
    writes, reads = [each.resource for each in exclusive], [each.resource for each in shared]
    run.lock(exclusive=writes, shared=reads)  # An address may lead to another server after this wait.
    identities = {each.resource: IDENTITY_PREFIX + identity_of(each) for each in (*exclusive, *shared)}
    run.lock(exclusive=writes, shared=reads, identities=identities)
