"""Asks Django about the caller's database connections and settings, if the program has imported it."""

import sys
from typing import Any

from lockd_client._runtime import process

DJANGO_PREFIX = "django/"

_inherited_blocks: list[list[object]] = []
"""The `atomic_blocks` of each connection that was in a transaction at a fork. Reconnecting replaces that list."""


def django_connections() -> list[Any]:
    """Returns the calling thread's database connections, except those that are in a parent process's transaction."""
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if not connections or not sys.modules["django.conf"].settings.configured:
        return []
    opened = connections.all(initialized_only=True)
    return [each for each in opened if not any(each.atomic_blocks is blocks for blocks in _inherited_blocks)]


def has_open_block(connection: Any) -> bool:
    """Returns whether a connection is in an atomic block whose end commits, or would do so outside a test."""
    blocks = connection.atomic_blocks
    if blocks and getattr(blocks[0], "_from_testcase", False):
        # TestCase's own blocks never commit, and inside them the end of a block without a savepoint cannot be seen.
        return any(block.savepoint and not getattr(block, "_from_testcase", False) for block in blocks)
    return bool(blocks) and not connection.closed_in_transaction


def connections_in_transaction() -> list[Any]:
    """Returns the Django connections on which the calling thread is in an atomic block."""
    return list(filter(has_open_block, django_connections()))


def is_in_transaction() -> bool:
    """Returns whether the calling thread is in an atomic block, or has a connection whose autocommit is off."""
    return any(map(_is_in_transaction, django_connections()))


def _is_in_transaction(connection: Any) -> bool:
    is_managed_by_hand = connection.connection is not None and not (connection.autocommit or connection.in_atomic_block)
    return has_open_block(connection) or is_managed_by_hand


def database_in_transaction() -> str | None:
    """Returns the alias of a Django database for which the calling thread is in an atomic block, if there is one.

    Of several, it returns the last in the settings, whose block is the outermost under `ATOMIC_REQUESTS`.
    """
    return next((str(connection.alias) for connection in reversed(connections_in_transaction())), None)


def django_prefix() -> str:
    """Returns the prefix of the lock names that lockd chooses for a Django project."""
    return str(getattr(sys.modules["django.conf"].settings, "LOCKD", {}).get("PREFIX", DJANGO_PREFIX))


def _note_inherited_blocks() -> None:
    _inherited_blocks.extend(connection.atomic_blocks for connection in connections_in_transaction())


process.after_fork(_note_inherited_blocks)
