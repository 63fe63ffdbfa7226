"""Tells clients that fall back to a script from those that keep sending a newer command, whose locks stay held."""

from collections import OrderedDict
from time import monotonic

HOSTS_MAX = 1024

FALL_BACK_S = 5.0
"""A client whose command is refused calls its script well within this time, if it ever does."""


class Fallbacks:
    """Remembers when a newer command of each host was first refused, unless that host has called a script since.

    It goes by host, because a client with a pool may call the script over another connection.
    """

    def __init__(self) -> None:
        self._refused_at: OrderedDict[str, float] = OrderedDict()

    def note_refusal(self, host: str) -> bool:
        """Notes a refused command. Returns True if the host keeps sending such commands without falling back."""
        now = monotonic()
        first = self._refused_at.setdefault(host, now)
        if len(self._refused_at) > HOSTS_MAX:
            self._refused_at.popitem(last=False)
        return now - first > FALL_BACK_S

    def note_script(self, host: str) -> None:
        self._refused_at.pop(host, None)
