"""Remembers when the client received the fencing tokens that its caller manages without a lock object."""

import math
from collections import OrderedDict

from lockd_client.values import LockAnswer

TOKENS_MAX = 10_000
"""Only this many unreleased tokens are remembered, because a caller may simply let its locks expire."""


class IssuedTokens:
    """Dates tokens for `Call.issued_at()`, so that they are never sent to a new cluster that reuses their numbers."""

    def __init__(self) -> None:
        self._times: OrderedDict[int, float] = OrderedDict()

    def record(self, answer: LockAnswer) -> LockAnswer:
        """Remembers the answer's token if the lock was granted, and returns the answer."""
        if answer.acquired:
            self._times[answer.token] = answer.sent
            if len(self._times) > TOKENS_MAX:
                self._times.popitem(last=False)
        return answer

    def time_of(self, token: int) -> float:
        """Returns when the token was requested, or infinity if it came from elsewhere."""
        return self._times.get(token, math.inf) if isinstance(token, int) else math.inf

    def forget(self, token: int) -> None:
        self._times.pop(token, None)
