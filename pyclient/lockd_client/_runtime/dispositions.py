"""Saves and restores what the operating system does with a signal, for code that replaces its Python handler.

`signal.signal()` also clears SA_RESTART, so that the signal interrupts system calls from then on, and removes C-level
handlers such as that of `faulthandler.register()`. Python cannot read either, so this module calls sigaction().
"""

from collections.abc import Callable

SIZE = 256
"""Enough bytes for a `struct sigaction` on any platform. Its fields are never interpreted."""

_sigaction: Callable[[int, object, object], int] | None
try:
    import ctypes  # noqa: TID251  # Python cannot read the flags of a signal.

    _sigaction, _Buffer = ctypes.PyDLL(None).sigaction, ctypes.c_uint64 * (SIZE // 8)
except ImportError, AttributeError, OSError, TypeError:  # Windows has no sigaction(), and some builds have no ctypes.
    _sigaction = None


def save(number: int) -> object:
    """Returns a signal's C-level handler, flags and mask, or None if they cannot be read."""
    if _sigaction is None:
        return None
    saved = _Buffer()
    return saved if _sigaction(number, None, saved) == 0 else None


def restore(number: int, saved: object) -> None:
    """Restores what `save()` returned."""
    if _sigaction is not None and saved is not None:
        _sigaction(number, saved, None)
