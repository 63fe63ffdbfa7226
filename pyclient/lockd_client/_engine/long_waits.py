"""Logs who holds the lock that a call is waiting for, so that no job waits in silence."""

from collections.abc import Callable, Sequence
from typing import Any

from lockd_client._engine.dispatcher import Dispatcher
from lockd_client._engine.operation import Answer, Operation
from lockd_client._rpc import calls
from lockd_client.proto import lockd_pb2


def report_wait(engine: Dispatcher, wait: Operation, log: Callable[[str], None], time: float) -> None:
    """Reads the locks of a queued request one after another, until it has found a holder to name."""
    request: Any = wait.call.message
    wants: Sequence[lockd_pb2.Want] = request.wants or [request]
    what = f"waiting for the lock {wants[0].name!r}" + (f" and {len(wants) - 1} more" if len(wants) > 1 else "")

    def read(index: int, time: float) -> None:
        name, is_tree = wants[index].name, wants[index].mode in (lockd_pb2.EXCLUSIVE_TREE, lockd_pb2.SHARED_TREE)
        call = calls.page(name, "", owner="", mode=None, waiters=False) if is_tree else calls.get(name, 1)
        engine.submit(call, lambda operation: answered(index, operation), time)

    def answered(index: int, operation: Operation) -> None:
        result = operation.result
        if wait.result is not None:
            return
        if isinstance(result, Answer) and (holders := operation.call.decode(result.message, result.sent).holders):
            first = holders[0]
            log(f"{what}: {first.name!r} is held by {first.owner}{first.reason and f' ({first.reason})'}")
        elif isinstance(result, Answer) and index + 1 < len(wants):
            read(index + 1, operation.ended)
        else:
            log(what)

    read(0, time)
