"""Tests reading the body of an HTTP request."""

import math

import pytest
from starlette.types import Message

from lockd.serving.http import requests
from lockd.serving.http.problems import Problem


async def test_oversized_body_is_received_to_its_end_before_it_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A connection that is closed with unread data is reset, and its client then sees no response."""
    monkeypatch.setattr(requests, "DISCARD_S", math.inf)
    unread = [b"12345"] * 4

    async def receive() -> Message:
        return {"type": "http.request", "body": unread.pop(), "more_body": bool(unread)}

    with pytest.raises(Problem):
        await requests.body(receive, 8)
    assert unread == []
