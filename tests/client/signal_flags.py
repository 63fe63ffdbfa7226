"""Reads the flags that Linux keeps for a signal."""

from lockd_client._runtime import dispositions

FLAGS = slice(136, 140)
"""The position of `sa_flags` in the `struct sigaction` of Linux."""
SA_RESTART = 0x10000000


def restarts_system_calls(number: int) -> bool:
    saved = bytes(dispositions.save(number))  # type: ignore[call-overload]  # It is a ctypes array.
    return bool(int.from_bytes(saved[FLAGS], "little") & SA_RESTART)
