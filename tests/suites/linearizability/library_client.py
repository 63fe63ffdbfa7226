"""Makes calls through the Python library, which sends them on a stream, and retries and fails over by itself."""

from collections.abc import Iterable, Sequence
from random import Random

from lockd_client import LockdClient, LockdError, RequestId, values
from tests.integration.raw import NOT_AFTER_MS
from tests.suites.linearizability.client import Client
from tests.suites.linearizability.history import Call, Holder, IsLocked, List, Lock, Operation, Renew, Unlock
from tests.support.eventually import TIMEOUT_S


class LibraryClient(Client):
    """Records the calls of a LockdClient, whose timeout outlasts every fault."""

    largest_set = 1

    def __init__(self, name: str, group: str, endpoints: Sequence[str], rng: Random, began: float) -> None:
        super().__init__(name, group, rng, began)
        self._library = LockdClient(endpoints=endpoints, timeout=TIMEOUT_S)
        self._clock_ms = 0

    def lock(self, modes: dict[str, str], ttl_s: float) -> int:
        ((name, mode),) = modes.items()
        owner = self._new_owner()
        # With an id of its own, the library would replace a withdrawn request, and the history would lack its hold.
        request = RequestId(id=self.rng.randbytes(16), not_after_ms=self._clock_ms + NOT_AFTER_MS)
        sent = self._begin()
        try:
            answer = self._library.try_lock(name, ttl=ttl_s, shared=mode == "SHARED", owner=owner, request=request)
        except LockdError as error:
            if error.reason != "WITHDRAWN":
                raise
            self._record(sent, Lock(owner, modes, ttl_s, "WITHDRAWN"))
            return 0
        self._clock_ms = answer.clock_ms
        self._record(sent, Lock(owner, modes, ttl_s, answer.outcome.value, answer.token))
        return answer.token if answer.acquired else 0

    def unlock(self, token: int) -> None:
        sent = self._begin()
        answer = self._library.unlock(token)
        self._record(sent, Unlock(token, answer.outcome.value))

    def renew(self, token: int, ttl_s: float) -> bool:
        sent = self._begin()
        is_renewed = self._library.renew(token, ttl_s).renewed
        self._record(sent, Renew(token, ttl_s, "RENEWED" if is_renewed else "NOT_HELD"))
        return is_renewed

    def holders_of(self, name: str) -> list[Holder]:
        sent = self._begin()
        holders = _holders(self._library.holders(name))
        self._record(sent, IsLocked(name, bool(holders), holders))
        return holders

    def list_all(self) -> list[Holder]:
        sent = self._begin()
        holders = _holders(self._library.list(self.group))
        self._record(sent, List(holders))
        return holders

    def abort(self) -> None:
        super().abort()
        self._library.close()

    def _begin(self) -> float:
        """Pauses before a call, and returns the time at which the call begins."""
        self._pause()
        return self.now()

    def _record(self, sent: float, operation: Operation) -> None:
        self.calls.append(Call(sent, self.now(), operation, nodes=()))


def _holders(holders: Iterable[values.Holder]) -> list[Holder]:
    return [Holder(each.name, each.mode.value, each.owner, each.token) for each in holders]
