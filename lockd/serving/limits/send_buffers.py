"""Limits the memory taken by responses that callers have not read yet."""

from lockd.serving.errors import Reason, Refused


class SendBuffers:
    """Counts the bytes of responses that each caller has not read yet, and enforces `unsent_bytes_max`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes: dict[str, int] = {}

    def add(self, key: str, size: int) -> None:
        self._bytes[key] = self._bytes.get(key, 0) + size

    def drop(self, key: str, size: int) -> None:
        if left := self._bytes.pop(key, 0) - size:
            self._bytes[key] = left

    def has_capacity(self, key: str) -> bool:
        return self._bytes.get(key, 0) <= self._bytes_max

    def check(self, key: str) -> None:
        """Raises Refused if the caller's unread responses exceed the limit."""
        if not self.has_capacity(key):
            message = (
                f"unsent_bytes_max: {self._bytes[key]} bytes of responses are unread; the limit is {self._bytes_max}"
            )
            raise Refused(Reason.LIMIT_REACHED, message, limit="unsent_bytes_max")
