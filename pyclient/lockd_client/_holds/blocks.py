"""Pairs the end of a `with` block with its beginning, for an object that is in several blocks at once.

Python tells `__exit__()` nothing about which block is ending. But the `with` statement looks that method up just before
it calls `__enter__()`, as the language reference specifies, and so does ExitStack. Each lookup therefore returns a
method for one new block, which the `__enter__()` that follows claims.
"""

import weakref
from collections.abc import Callable
from contextvars import ContextVar
from types import MethodType
from typing import Any


class Block:
    """Stands for one `with` block. It is alive for as long as somebody can call its `__exit__()`."""

    is_new = True


_latest: ContextVar[Callable[[], Block | None]] = ContextVar("lockd_latest_block", default=lambda: None)


def claim_block() -> Block | None:
    """Returns the block that is being entered, or None if the caller has called `__enter__()` directly."""
    block = _latest.get()()
    if block is None or not block.is_new:
        return None
    block.is_new = False
    return block


class PairedExit:
    """Wraps an `__exit__()` or `__aexit__()` method, and passes it the result of `claim_block()` as `block`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        # The lookup has to announce the block, because it is the only moment at which Python ties an `__exit__()` to
        # one `with` statement. A lookup for any other purpose, such as hasattr(), is harmless: the reference is weak,
        # so the block is gone as soon as the method is dropped, and the next `with` statement announces its own.
        block = Block()
        _latest.set(weakref.ref(block))

        def __exit__(*arguments: object) -> Any:  # noqa: N807  # It takes the place of that method.
            was_entered, block.is_new = not block.is_new, False
            return self._method(*arguments, block=block if was_entered else None)

        return __exit__ if instance is None else MethodType(__exit__, instance)
