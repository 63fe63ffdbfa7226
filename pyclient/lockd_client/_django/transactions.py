"""Holds locks until the transaction of a Django connection has ended."""

import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from lockd_client._django.connections import django_connections, has_open_block
from lockd_client._django.holds import Hold, Scope

_Callback = tuple[set[str], Callable[[], object], bool]
"""An item of a connection's `run_on_commit`: its savepoints, the function, and whether it is `robust`."""

_log = logging.getLogger("lockd_client.django")


class TransactionLocks:
    """The locks that are held for the current transaction of one database connection.

    Django has no hook for a rollback, or for the moment before a commit. So this wraps the methods of the connection
    object that end a transaction: `commit()`, `rollback()` and `close()`. It also wraps `set_autocommit()`, which
    follows even an interrupted commit, and `savepoint_commit()`, with which the outermost block of a test ends.

    A lock can outlast a commit, because another database's transaction keeps it too. The commit's `on_commit()`
    callbacks then pass to that transaction, and run when it has ended, even if it is rolled back.
    """

    def __init__(self, connection: Any) -> None:
        self.open_blocks = 0
        self._held: set[Hold] = set()
        self._postponed: list[_Callback] = []
        self._connection = connection
        self._commit, self._rollback = connection.commit, connection.rollback
        connection.commit, connection.rollback = self._checked_commit, _followed_by(self._rollback, self._finish)
        for name in ("close", "set_autocommit", "savepoint_commit"):
            setattr(connection, name, _followed_by(getattr(connection, name), self.release_if_ended))

    @classmethod
    def of(cls, connection: Any) -> TransactionLocks:
        if not hasattr(connection, "_lockd_locks"):
            connection._lockd_locks = cls(connection)
        locks: TransactionLocks = connection._lockd_locks
        return locks

    @staticmethod
    def holds_near(client: Any, wanted: Sequence[Scope]) -> set[Hold]:
        """Returns the holds of the caller's transactions that may concern a request. A batch can have thousands."""
        held = [hold for locks in _in_use() for hold in locks._held] if wanted else []
        if not any(scope.tree for scope in wanted) and not any(hold.has_tree for hold in held):
            names = {scope.name for scope in wanted}
            held = [hold for hold in held if not names.isdisjoint(hold.names)]
        return {hold for hold in held if hold.client.endpoints == client.endpoints}

    @staticmethod
    def forget(hold: Hold) -> None:
        """Removes a hold from the caller's transactions, after another lock object has adopted it."""
        for locks in _in_use():
            locks._held.discard(hold)
        hold.stop_using_client()

    def add(self, hold: Hold) -> None:
        if hold not in self._held:
            self._held.add(hold)
            hold.transactions += 1

    def release_if_ended(self) -> None:
        """Releases the locks if no block uses them and the transaction has ended, and runs the postponed callbacks."""
        if (self._held or self._postponed) and not self.open_blocks and self._has_ended():
            self._release()
            self._run_postponed()

    def _has_ended(self) -> bool:
        """Returns whether the connection has no transaction that could commit."""
        connection = self._connection
        if connection.connection is None or connection.closed_in_transaction:
            return True
        if connection.in_atomic_block:
            return bool(connection.atomic_blocks) and not has_open_block(connection)  # Only a TestCase's blocks remain.
        return bool(connection.autocommit)

    def _checked_commit(self) -> None:
        self._connection.validate_no_atomic_block()
        try:
            for hold in self._held:
                hold.confirm()
            for hold in self._held:  # A lease may have ended while the cluster was being asked.
                hold.check()
        except BaseException:  # Django rolls back only after a DatabaseError, and enabling autocommit could commit.
            self._connection.rollback()
            raise
        self._commit()  # If this fails, the locks are released by the rollback that follows.
        if self._postponed or self._successor():
            self._postponed += self._connection.run_on_commit
            self._connection.run_on_commit = []
        self._finish()

    def _finish(self) -> None:
        """Follows a commit or a rollback. After an atomic block's, callbacks wait until autocommit is on again."""
        self._release()
        if not self._connection.commit_on_exit:  # The program has turned autocommit off, and may never turn it on.
            self._run_postponed()

    def _successor(self) -> TransactionLocks | None:
        """Returns another transaction that keeps one of these locks, or has callbacks that must run first."""
        others = (other for other in _in_use() if other is not self)
        return next((other for other in others if other._postponed or not other._held.isdisjoint(self._held)), None)

    def _release(self) -> None:
        if self._postponed and (successor := self._successor()):
            successor._postponed += self._postponed
            self._postponed = []
        while self._held:
            hold = self._held.pop()
            hold.transactions -= 1
            if not hold.transactions:
                hold.release()

    def _run_postponed(self) -> None:
        callbacks, self._postponed = self._postponed, []
        if callbacks and self in _in_use():  # A forked child leaves them to its parent.
            _run(callbacks)


def _in_use() -> Iterator[TransactionLocks]:
    return (each._lockd_locks for each in django_connections() if hasattr(each, "_lockd_locks"))


def _run(callbacks: list[_Callback]) -> None:
    """Runs callbacks as Django does: an exception cancels the later ones, unless its callback is robust."""
    for _, callback, is_robust in callbacks:
        try:
            callback()
        except Exception:
            if not is_robust:
                raise
            _log.exception("The on_commit() callback %r has failed.", callback)


def _followed_by(method: Callable[..., None], then: Callable[[], None]) -> Callable[..., None]:
    """Wraps a method of a connection, so that `then` is called after it has succeeded."""

    def wrapper(*arguments: Any, **options: Any) -> None:
        method(*arguments, **options)
        then()

    return wrapper
