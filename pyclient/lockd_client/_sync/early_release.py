"""Warns of a lock that is released before the caller's Django transaction is committed."""

import logging

from lockd_client._runtime.frameworks import database_in_transaction

WARNED_NAMES_MAX = 20
_warned_names: set[str] = set()


def warn_if_before_commit(name: str) -> None:
    """Warns once for each lock, up to a limit, because one line of code can lock any number of names."""
    if name not in _warned_names and len(_warned_names) < WARNED_NAMES_MAX and (alias := database_in_transaction()):
        _warned_names.add(name)
        logging.getLogger("lockd_client").warning(
            "the lock %r was released before the transaction of the database %r was committed, so the next holder can "
            "read old data: use lockd_client.django.atomic_lock(), or begin the transaction inside the lock",
            name,
            alias,
        )
