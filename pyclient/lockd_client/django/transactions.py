"""Holds locks until a database transaction has ended."""

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from functools import partial, wraps
from inspect import iscoroutinefunction
from typing import Any, ParamSpec, TypeVar

from django.db import connections, transaction

from lockd_client import InvalidArgument, Lock, LockdError
from lockd_client._api.options import LockOptions, check_decorated, checked_result, missing_name
from lockd_client._compat import Unpack
from lockd_client._runtime.decorated import working_under
from lockd_client._usage_checks import TruthTestCheck
from lockd_client.django.holds import Hold, acquire

P = ParamSpec("P")
T = TypeVar("T")

_log = logging.getLogger("lockd_client.django")


def atomic_lock(
    name: str, ttl: float | timedelta = 30, *, using: str | None = None, **options: Unpack[LockOptions]
) -> "AtomicLock":
    """Acquire a lock, run the block in `transaction.atomic()`, and release the lock when the transaction has ended.

    Inside another atomic block, such as that of `ATOMIC_REQUESTS`, the lock stays held until the outermost block has
    committed or rolled back. One transaction can take the same lock several times, in either mode: a shared lock is
    upgraded if necessary. The cluster is asked before the commit whether the lock is still held. This also works as a
    decorator, under which `current_lock()` returns the lock object.

    Args:
        name: The name of the lock.
        ttl: How many seconds the lock lasts without renewal.
        using: The alias of the database.
        **options: Keyword arguments of `LockdClient.lock()`, such as `wait`.

    Raises:
        LockTimeout: The lock was not acquired within `wait`, and the block did not run.
        LockLost: The lock was lost before the commit, and the transaction was rolled back.
        Unavailable: No node responded. If that happened at the commit, the transaction was rolled back.
        DeadlockError: Waiting would cause a deadlock, as when two transactions upgrade the same lock.
    """
    if callable(name):
        raise missing_name("atomic_lock", name)
    return AtomicLock(partial(_atomic_lock, name, ttl, using, options), name)


class AtomicLock(TruthTestCheck):
    """The result of `atomic_lock()`, which is a context manager for one block, or a decorator."""

    def __init__(self, new_block: Callable[[], AbstractContextManager[Lock]], name: str = "") -> None:
        self._name = name
        self._new_block = new_block
        self._block = new_block()

    def __bool__(self) -> bool:
        self.note_truth_test("`with atomic_lock(name):`")
        return True

    def __del__(self) -> None:
        if self._tested_in and not self.was_used:
            self._warn_of_truth_test(self._name)

    def __enter__(self) -> Lock:
        self.was_used = True
        return self._block.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._block.__exit__(*error)

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        self.was_used = True
        if iscoroutinefunction(function):
            raise InvalidArgument(
                f"{function.__qualname__} is a coroutine function, in which Django has no transactions: decorate a "
                "blocking function, and call it with sync_to_async()"
            )
        check_decorated(function, is_async=False, decorator="atomic_lock")

        @wraps(function)
        def locked(*arguments: P.args, **keywords: P.kwargs) -> T:
            with self._new_block() as lock, working_under(lock):
                return checked_result(function, function(*arguments, **keywords), is_async=False)

        return locked


@contextmanager
def _atomic_lock(name: str, ttl: float | timedelta, using: str | None, options: LockOptions) -> Iterator[Lock]:
    connection = transaction.get_connection(using)
    locks = _TransactionLocks.of(connection)
    hold = acquire(name, ttl, options, _TransactionLocks.in_all_databases())
    if hold not in locks.held:
        locks.held.add(hold)
        hold.transactions += 1
    lock = hold.lock
    locks.open_blocks += 1
    try:
        lock.check()
        with transaction.atomic(using):
            yield lock
            lock.check()
    finally:
        locks.open_blocks -= 1
        locks.release_if_ended()


class _TransactionLocks:
    """The locks that are held for the current transaction of one database connection.

    Django has no hook for a rollback, or for the moment before a commit. So this wraps the methods of the connection
    object that end a transaction: `commit()`, `rollback()` and `close()`. It also wraps `savepoint_commit()`, with
    which every nested block ends, to notice the end of a test's outermost block.
    """

    def __init__(self, connection: Any) -> None:
        self.held: set[Hold] = set()
        self.open_blocks = 0
        self._connection = connection
        self._commit, self._rollback = connection.commit, connection.rollback
        connection.commit, connection.rollback = self._checked_commit, _followed_by(self._rollback, self._release)
        connection.close = _followed_by(connection.close, self.release_if_ended)
        connection.savepoint_commit = _followed_by(connection.savepoint_commit, self.release_if_ended)

    @classmethod
    def of(cls, connection: Any) -> "_TransactionLocks":
        if not hasattr(connection, "_lockd_locks"):
            connection._lockd_locks = cls(connection)
        locks: _TransactionLocks = connection._lockd_locks
        return locks

    @staticmethod
    def in_all_databases() -> set[Hold]:
        """Returns the holds of all the transactions that the caller has open."""
        used = (each for each in connections.all(initialized_only=True) if hasattr(each, "_lockd_locks"))
        return {hold for connection in used for hold in connection._lockd_locks.held}

    def release_if_ended(self) -> None:
        """Releases the locks if no block uses them and the connection has no transaction that could commit."""
        connection = self._connection
        if self.open_blocks or not self.held:
            return
        if connection.connection is None or connection.closed_in_transaction:
            self._release()
        elif connection.in_atomic_block:
            # TestCase wraps each test in a transaction that never commits. Django's durable blocks ignore it too.
            if all(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks):
                self._release()
        elif connection.autocommit:
            self._release()

    def _checked_commit(self) -> None:
        self._connection.validate_no_atomic_block()
        try:
            for hold in self.held:
                hold.confirm()
            for hold in self.held:  # A lease may have ended while the cluster was being asked.
                hold.lock.check()
        except BaseException:  # Django rolls back only after a DatabaseError, and enabling autocommit could commit.
            self._connection.rollback()
            raise
        self._commit()  # If this fails, the locks are released by the rollback that follows.
        self._release()

    def _release(self) -> None:
        """Releases the locks. A failure is only logged, because an exception would suggest that nothing committed."""
        while self.held:
            hold = self.held.pop()
            hold.transactions -= 1
            try:
                if not hold.transactions:
                    hold.lock._release()
            except LockdError as error:
                _log.warning("Could not release the lock %r at the end of its transaction: %s", hold.scope.name, error)


def _followed_by(method: Callable[..., None], then: Callable[[], None]) -> Callable[..., None]:
    """Wraps a method of a connection, so that `then` is called after it has succeeded."""

    def wrapper(*arguments: Any) -> None:
        method(*arguments)
        then()

    return wrapper
