"""Provides an in-process lockd for tests, with a clock that the test advances. See docs/python/testing.md.

pytest loads `lockd.testing.plugin` in every run where lockd is installed, so this package imports its contents only on
first use.
"""

from typing import TYPE_CHECKING

from lockd import check_client

if TYPE_CHECKING:
    from lockd.testing.in_process import InProcessLockd

__all__ = ["InProcessLockd"]


def __getattr__(name: str) -> object:
    if name == "InProcessLockd":
        check_client()
        from lockd.testing.in_process import InProcessLockd

        return InProcessLockd
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
