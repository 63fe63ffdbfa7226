"""Limits how many copies use one database server at once, with a semaphore in lockd for each server.

A job takes its slots after the locks of its databases, and takes no other lock until it has released them. A job that
holds a slot therefore never waits, and so the slots cannot be part of a deadlock.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from lockd.workflows.databases import Address
from lockd.workflows.handover.settings import Settings
from lockd.workflows.steps import Run
from lockd_client.errors import LockdError


def semaphore_of(database: Address) -> str:
    """Returns the name of the semaphore for a database's server or folder, such as `mysql://staging:3306/.copies`.

    It lies beside the locks of the databases, so a token prefix or a freeze that covers the server covers it too.
    """
    return f"{database.location.resource.removesuffix('/')}/.copies"


@contextmanager
def copy_slots(settings: Settings, run: Run, source: Address, target: Address) -> Iterator[None]:
    """Holds one slot on the source's server and one on the target's during the block, if copies are limited."""
    if not settings.copies_per_server:
        yield
        return
    names = {semaphore_of(source), semaphore_of(target)}
    run.take_slots(names, settings.copies_per_server)
    try:
        yield
    except Exception:
        # The job may now back off or roll back, and must not keep other copies waiting meanwhile.
        with suppress(LockdError):  # the client keeps retrying, and the copy's own error matters more
            run.unlock(*names)
        raise
    run.unlock(*names)
