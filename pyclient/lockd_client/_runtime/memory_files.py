"""Creates files that exist only in memory."""

import os
from io import FileIO  # A user's test may have mocked open().


def create(name: bytes) -> FileIO:
    """Returns a new file that has no path. Only Linux has such files, and other systems raise AttributeError."""
    import ctypes  # noqa: TID251  # conda's builds of Python have no os.memfd_create().

    if (descriptor := ctypes.CDLL(None, use_errno=True).memfd_create(name, 1)) < 0:  # 1 is MFD_CLOEXEC.
        raise OSError(os.strerror(ctypes.get_errno()))
    return FileIO(descriptor, "r+")
