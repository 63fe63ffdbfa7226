"""Limits a transaction's wait for a lock, and explains the errors of that wait.

A transaction keeps its rows while it waits, and the lock's holder may be waiting for one of them. The cluster sees one
half of that cycle and the database the other, so only a time limit can end it.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from lockd_client._arguments import _Default
from lockd_client._django.connections import is_in_transaction
from lockd_client.errors import DeadlockError, LockTimeout

DEFAULT_WAIT_S: float = _Default(30.0)
"""The limit of a wait that was given none."""

_WHY_LIMITED = (
    "A wait inside a Django transaction ends after {:g} seconds by default, because the holder may be waiting for a "
    "row that this transaction has locked, and neither lockd nor the database can see that cycle. Retry the whole "
    "transaction, or take the lock before it begins."
)


@contextmanager
def within_limit(wait: float, argument: str | None) -> Iterator[float]:
    """Yields the seconds that a transaction may wait, and adapts the errors of that wait to a transaction.

    `wait` is the caller's own limit, and `argument` is the name under which the caller can give one, if it can.
    """
    try:
        yield DEFAULT_WAIT_S if wait == math.inf else wait
    except LockTimeout as error:
        if wait == math.inf:
            advice = f" To wait longer, pass {argument}=SECONDS." if argument else ""
            error.last_error = f"{error} {_WHY_LIMITED.format(DEFAULT_WAIT_S)}{advice}"
        raise
    except DeadlockError as error:
        error._is_in_transaction = True
        raise


def limit_in_transaction(wait: float, argument: str | None) -> AbstractContextManager[float]:
    """Works like `within_limit()` inside a transaction, and otherwise yields `wait`."""
    return within_limit(wait, argument) if is_in_transaction() else nullcontext(wait)


def acquire_in_transaction(acquire: Callable[[float], bool], wait: float, name: str, argument: str) -> bool:
    """Calls `acquire` with the seconds that it may wait, and returns whether it has acquired the lock `name`.

    If `wait` is unlimited, a timeout raises LockTimeout, because such a caller has no reason to look at the result.
    """
    with within_limit(wait, argument) as limit:
        acquired = acquire(limit)
        if not acquired and wait == math.inf:
            raise LockTimeout(f"Lock {name!r} could not be acquired in time.")
        return acquired
