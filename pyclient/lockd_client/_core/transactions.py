"""Keeps a run from recording success for work that a database transaction can still roll back."""

import sys

from lockd_client.errors import InvalidArgument


def check_no_transaction() -> None:
    """Raises InvalidArgument if the calling thread is in one of Django's atomic blocks. It never imports Django."""
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if not connections or sys.modules["django"].VERSION < (4, 1) or not sys.modules["django.conf"].settings.configured:
        return
    for connection in connections.all(initialized_only=True):
        # TestCase wraps each test in a transaction. Django's durable blocks ignore it too.
        if not all(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks):
            raise InvalidArgument(
                f"work that runs once cannot start in a transaction of the database {connection.alias!r}, because a "
                "rollback would leave it recorded as done: use atomic() inside the work, or transaction.on_commit()"
            )
