"""Shows a user who waits for a lock at a terminal who holds it, and their position in the queue."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from lockd.cli.output.locks import delay, is_free
from lockd.cli.output.terminal import say
from lockd.cli.output.text import counted, duration, since
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, Lock, LockdClient, LockInfo

FIRST_LOOK_S = 0.3
"""The delay before the first status line. A shorter wait prints nothing."""
LOOK_S = 2.0
HOLDERS_SAID = 2


@contextmanager
def told(client: "LockdClient", lock: "Lock", names: Sequence[str]) -> Iterator[None]:
    """Prints the status of the wait on stderr while the block waits in `lock.acquire()`, and whenever it changes."""
    over = threading.Event()
    telling = _Telling(client, lock.agent, names, over)
    threading.Thread(target=telling.tell, name="lockd-queue", daemon=True).start()
    try:
        yield
    finally:
        over.set()


class _Telling:
    """Polls the wanted locks from a background thread, and prints a line whenever their state changes."""

    def __init__(self, client: "LockdClient", agent: str, names: Sequence[str], over: threading.Event) -> None:
        self._client, self._agent, self._names, self._over = client, agent, names, over

    def tell(self) -> None:
        last = None
        pause = FIRST_LOOK_S
        while not self._over.wait(pause):
            now, line = self._look()
            if now != last and not self._over.is_set():
                say(line)
            last, pause = now, LOOK_S

    def _look(self) -> tuple[object, str]:
        """Returns a value that differs whenever a new status line is due, and that line."""
        from lockd_client import LockdError

        try:
            infos = [self._client.get(name) for name in self._names]
        except LockdError as error:
            return type(error), f"still waiting, but the cluster is not responding: {escaped(error.last_error)}"
        in_the_way = [info for info in infos if not is_free(info)]
        info = next((each for each in in_the_way if each.holders), in_the_way[0] if in_the_way else infos[0])
        before = self._before(info)
        return _state(info, before), _line(info, before)

    def _before(self, info: "LockInfo") -> int | None:
        """Returns the number of waiters ahead of ours, or None if ours is not among those that the node returned."""
        return next((each.position for each in info.waiters if each.agent == self._agent), None)


class Change:
    """Prints a status line for `lockd wait` whenever the lock's holders or its number of waiters change."""

    def __init__(self) -> None:
        self._last: object = None

    def tell(self, info: "LockInfo") -> None:
        now = _state(info, info.waiters_count)
        if now != self._last and not is_free(info):
            say(
                f"{_line(info, None)}; {counted(info.waiters_count, 'waiter')}"
                if info.waiters_count
                else _line(info, None)
            )
        self._last = now


def _state(info: "LockInfo", before: int | None) -> object:
    """Returns the parts of a lock's state whose change is worth a new status line."""
    return info.name, [holder.token for holder in info.holders], before


def _line(info: "LockInfo", before: int | None) -> str:
    name = escaped(info.name)
    if info.holders:
        more = info.holders_count - HOLDERS_SAID
        held = ", ".join(map(_holder, info.holders[:HOLDERS_SAID])) + (f", and {more} more" if more > 0 else "")
        line = f"waiting for {name}, which is held by {held}"
    elif info.delayed_until_ms:
        line = f"waiting for {name}, which is blocked by a lock delay for another {duration(delay(info))}"
    else:
        line = f"waiting for {name}"
    return f"{line}; {_turn(before)}" if before is not None else line


def _holder(holder: "Holder") -> str:
    why = f" ({escaped(holder.reason)})" if holder.reason else ""
    return f"{escaped(holder.owner)} since {since(holder.age)}{why}"


def _turn(before: int) -> str:
    return "you are next" if before == 0 else f"{before} ahead of you"
