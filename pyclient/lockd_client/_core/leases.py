"""When a lease is to be renewed and when it is lost, by this client's own reckoning. Pure: time is an argument.

A lease is lost at its deadline, with or without a network, and stays lost: whoever holds it looks at the deadline
before it reads an answer. Answers move the deadline only forward: each that arrived in time is a bound of its own, and
the latest holds. Where a third of the ttl is left, and a renewal has been due for as long, the holder's state becomes
SUSPENDED.
"""

import math
from collections import deque
from collections.abc import Callable
from itertools import count
from typing import Any

from lockd_client._rpc import calls
from lockd_client._rpc.calls import Call
from lockd_client.values import RenewAnswer, State

Listener = Callable[[State], None]
CleanupCalls = Callable[[], list[Call[Any]]]

RENEWALS_PER_TTL = 3
RETRIES_PER_TTL = 10  # after a renewal that failed, another this part of a ttl later


class Lease:
    """The lease of one hold (`token`) or of a session. ttl: seconds; 0: it has no deadline."""

    def __init__(
        self,
        ttl: float,
        *,
        deadline: float,
        sent: float,
        token: int = 0,
        session_id: int = 0,
        renews: bool = True,
        progress_within: float = math.inf,
    ) -> None:
        """sent: when the request that opened it was sent. renews: False where only its deadline is watched.
        progress_within: seconds after the last progress() from which on it is not renewed.
        """
        self.ttl = ttl
        self.opened = sent
        self.deadline = deadline
        self.token = token
        self.session_id = session_id
        self.renews = renews and ttl > 0
        self._third = ttl / RENEWALS_PER_TTL
        self.next_renewal = sent + self._third
        self.is_renewing = False
        self.is_stalled = False  # a renewal was due, and no progress had been reported
        self.is_lost = False
        self.is_inherited = False  # it is the process's from which this one was forked
        self._abandoned: deque[CleanupCalls] = deque()
        self._ending: deque[tuple[float, CleanupCalls]] = deque()  # from when on
        self._progress_within = progress_within
        self._progressed = sent
        self._notified_state = State.CONNECTED
        self._listeners: dict[int, Listener] = {}
        self._listener_ids = count()

    def remaining(self, time: float) -> float:
        """Seconds, never below 0; 0 where it is lost."""
        return 0.0 if self.is_lost else max(0.0, self.deadline - time)

    def has_expired(self, time: float) -> bool:
        return self.is_lost or time >= self.deadline

    def state(self, time: float) -> State:
        if self.has_expired(time):
            return State.LOST
        return State.SUSPENDED if self.renews and time >= self.deadline - self._third else State.CONNECTED

    def is_expiring(self, time: float) -> bool:
        """Whether it is to be renewed before anybody is told of it."""
        return self.is_lost or self.deadline - time < self._third

    def renewal(self, time: float) -> Call[RenewAnswer]:
        """The call that renews it. After the deadline its answer is of no use."""
        timeout = max(0.0, self.deadline - time)
        if self.session_id:
            return calls.keep_alive(self.session_id, timeout).issued_at(self.opened)
        return calls.renew(self.token, self.ttl, timeout).issued_at(self.opened)

    def renewed(self, answer: RenewAnswer, time: float) -> bool:
        """False where it is lost: the answer came too late, or says so."""
        if self.has_expired(time) or not answer.renewed:
            return False
        self.extend(answer)
        return True

    def extend(self, answer: RenewAnswer) -> None:
        """Takes in an answer to a renewal. Works after the deadline too, for a lease that nobody was told of yet."""
        self.deadline = max(self.deadline, answer.deadline)
        self.next_renewal = max(self.next_renewal, answer.sent + self._third)

    def progress(self, time: float) -> None:
        """The work goes on, and with it the renewals."""
        self._progressed = time
        self.is_stalled = False

    def wants_renewal(self, time: float) -> bool:
        if not self.renews or self.is_renewing or time < self.next_renewal:
            return False
        self.is_stalled = time >= self._progressed + self._progress_within
        return not self.is_stalled

    def postpone(self, time: float) -> None:
        self.next_renewal = time + self.ttl / RETRIES_PER_TTL

    def lose(self) -> None:
        """Tells the listeners, once."""
        if not self.is_lost:
            self.is_lost = True
            self._notify(State.LOST)

    def notify(self, time: float) -> None:
        """Tells the listeners if the state has changed since they were told last. lose() tells them of a loss."""
        state = self.state(time)
        if state not in (self._notified_state, State.LOST):
            self._notify(state)

    def listen(self, listener: Listener) -> Callable[[], None]:
        """listener: called when the state changes, under whatever guards the lease; it must not block. Returns what
        takes it off again.
        """
        key = next(self._listener_ids)
        self._listeners[key] = listener
        return lambda: self._listeners.pop(key, None) and None

    def abandon(self, ends: CleanupCalls) -> None:
        """Of a session's: nobody has what `ends` ends any more, which from now on is as if it had a lease of its own
        that is not renewed. At any moment, in any thread: inside a reading of the clock, too.
        """
        self._abandoned.append(ends)

    def release_abandoned(self, time: float) -> list[Call[Any]]:
        """The calls that release what was forsaken a ttl ago."""
        found: list[Call[Any]] = []
        while self._ending and self._ending[0][0] <= time:
            found += self._ending.popleft()[1]()
        while self._abandoned:
            self._ending.append((time + self.ttl, self._abandoned.popleft()))
        return found

    def due(self) -> float:
        """When the lease has to be looked at again."""
        due = self.deadline
        if self.renews:
            if not (self.is_renewing or self.is_stalled):
                due = min(due, self.next_renewal)
            if self._notified_state is State.CONNECTED:
                due = min(due, self.deadline - self._third)
        return due

    def _notify(self, state: State) -> None:
        self._notified_state = state
        for listener in list(self._listeners.values()):
            listener(state)
