"""Lets a benchmark that imitates many hosts in one process do without four threads for each asyncio client."""

import sys
from contextlib import AbstractContextManager, nullcontext
from unittest.mock import patch


def without_fork_support() -> AbstractContextManager[object]:
    """Makes the asyncio clients that connect in this block use grpc.aio, as GRPC_ENABLE_FORK_SUPPORT=0 does.

    The variable itself would also affect the clients that are measured with the defaults in the same rounds. Releases
    before 0.16 lack the attribute or its module, and always use grpc.aio.
    """
    channels = sys.modules.get("lockd_client._rpc.channels")
    return patch.object(channels, "HAS_FORK_SUPPORT", False, create=True) if channels else nullcontext()
