"""Tells clients that fall back to another command after a refusal from those that keep sending the refused one."""

from collections import OrderedDict
from time import monotonic

KEYS_MAX = 1024
FALL_BACK_S = 5.0
"""A client whose command is refused calls or sends its script well within this time, if it ever does."""


class Fallbacks:
    """Remembers when each key, such as a host or a script's digest, was first refused since its last fallback."""

    def __init__(self) -> None:
        self._refused_at: OrderedDict[str, float] = OrderedDict()

    def note_refusal(self, key: str) -> bool:
        """Notes a refused command. Returns True if such commands keep coming without a fallback."""
        now = monotonic()
        first = self._refused_at.setdefault(key, now)
        if len(self._refused_at) > KEYS_MAX:
            self._refused_at.popitem(last=False)
        return now - first > FALL_BACK_S

    def note_script(self, key: str) -> None:
        self._refused_at.pop(key, None)
