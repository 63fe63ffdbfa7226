"""Fetches lists for bench/lists.py in a process of its own, so that it can use the client of another commit.

It takes its endpoints and credentials from the environment.
"""

import http.client
import json
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import closing

from lockd_client import LockdClient
from tests.support.json_process import serve

PAGE = 1000
CALL_S = 60.0


def _count(rows: Iterable[object]) -> int:
    return len(list(rows))


class Lister:
    """Serves the requests of the measuring process. Each way of listing returns the number of rows that it got."""

    def __init__(self, client: LockdClient, prefix: str, http_address: str) -> None:
        self._client, self._http_address = client, http_address
        self._ways: dict[str, Callable[[], int]] = {
            "client.List()": lambda: len(client.List()),
            "client.list()": lambda: _count(client.list(prefix)),
            "client.runs()": lambda: _count(client.runs()),
            "client.periodic_jobs()": lambda: len(client.periodic_jobs()),
            "client.history()": lambda: len(client.history(limit=sys.maxsize).entries),
            "GET /v1/locks": lambda: self._get("locks", "holders"),
            "GET /v1/runs": lambda: self._get("runs", "runs"),
            "GET /v1/periodic-jobs": lambda: self._get("periodic-jobs", "jobs"),
            "GET /v1/sessions": lambda: self._get("sessions", "sessions"),
            "GET /v1/history": lambda: self._get("history", "entries"),
        }

    def _get(self, path: str, field: str) -> int:
        rows, after = 0, ""
        with closing(http.client.HTTPConnection(self._http_address, timeout=CALL_S)) as connection:
            while True:
                connection.request("GET", f"/v1/{path}?limit={PAGE}{after}")
                page = json.load(connection.getresponse())
                rows += len(page[field])
                if page["next"] in ("", "0"):
                    return rows
                after = f"&after={page['next']}"

    def connect(self) -> None:
        self._client.status()

    def measure(self, way: str, repeats: int) -> tuple[int, float, float]:
        """Returns the rows of a list, with the elapsed time and the CPU time of all repeats."""
        began, cpu = time.perf_counter(), time.process_time()
        (rows,) = {self._ways[way]() for _ in range(repeats)}
        return rows, time.perf_counter() - began, time.process_time() - cpu

    def repeat(self, way: str, seconds: float) -> None:
        """Lists again and again for at least this long."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self._ways[way]()


if __name__ == "__main__":
    with LockdClient(timeout=CALL_S) as opened:
        serve(Lister(opened, *sys.argv[1:]))
