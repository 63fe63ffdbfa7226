"""This package has fences, which protect a resource by rejecting fencing tokens lower than the highest one seen.

The highest token is called the mark. A holder whose machine is paused cannot know that its lease has expired, but the
resource that it writes to can. See docs/locks/fencing.md.

- `sql` keeps marks in a table, and checks them in the caller's transaction. It requires `lockd-client[fence]`.
- `file` keeps a mark next to a file or a directory.
- `asgi` and `wsgi` have middleware that checks the Lockd-Fence header.
- `marks` keeps marks in memory, for that middleware.
"""

from lockd_client.fence.errors import (
    BadFence,
    DamagedMark,
    FenceBusy,
    FenceError,
    FenceRequired,
    StaleToken,
    TooManyNames,
)
from lockd_client.fence.values import Fence

__all__ = [
    "BadFence",
    "DamagedMark",
    "Fence",
    "FenceBusy",
    "FenceError",
    "FenceRequired",
    "StaleToken",
    "TooManyNames",
]
