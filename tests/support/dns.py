"""A stand-in for the system's resolver whose answers a test can change, delay or fail."""

import socket
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

DOMAIN = ".lockd.test"


class FakeDns:
    """Answers for the names under DOMAIN, and passes all other names to the system.

    A lookup blocks while `answering` is clear. It fails temporarily while `is_down` is true.
    """

    def __init__(self, records: dict[str, str]) -> None:
        self.records = records
        self.is_down = False
        self.answering = threading.Event()
        self.answering.set()
        self.lookups: Counter[str] = Counter()
        self._system = socket.getaddrinfo

    def getaddrinfo(self, host: Any, *arguments: Any, **options: Any) -> Any:
        if not str(host).endswith(DOMAIN):
            return self._system(host, *arguments, **options)
        self.lookups[host] += 1
        assert self.answering.wait(60)
        if self.is_down:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if host not in self.records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self._system(self.records[host], *arguments, **options)


@contextmanager
def fake_dns(records: dict[str, str]) -> Iterator[FakeDns]:
    """Replace socket.getaddrinfo for the duration of the block."""
    dns = FakeDns(records)
    with mock.patch.object(socket, "getaddrinfo", dns.getaddrinfo):
        try:
            yield dns
        finally:
            dns.answering.set()
