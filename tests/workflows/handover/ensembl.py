"""A fake of Ensembl's job services over real HTTP, which accepts jobs by POST and reports their status by GET."""

import json
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Job = dict[str, Any]


class Ensembl:
    """Contains the script and the recorded requests of a fake Ensembl service.

    `states` lists the fields that a job has at each poll, besides the request's body; the last entry repeats. `errors`
    lists (status, text) responses that precede the normal ones, where status 0 closes the connection after the work is
    done. `others` maps further paths to their responses.
    """

    def __init__(self, id_field: str = "id") -> None:
        self.url = ""
        self.id_field = id_field
        self.states: list[Job] = [{"status": "complete"}]
        self.errors: list[tuple[int, str]] = []
        self.list_status = 200
        self.others: dict[str, Any] = {}
        self.posted: list[Job] = []
        self.asked: list[str] = []
        self.on_post: Callable[[Job], object] = lambda body: None
        self.shape: Callable[[Job], Job] = lambda body: {"input": body}
        self._seen: dict[int, int] = {}

    def post(self, body: Job) -> Job:
        self.posted.append(body)
        self.on_post(body)
        return {"job_id": len(self.posted)}

    def job(self, number: int) -> Job:
        poll = min(self._seen.get(number, 0), len(self.states) - 1)
        self._seen[number] = poll + 1
        return {self.id_field: number, **self.shape(self.posted[number - 1]), **self.states[poll]}

    def all(self) -> list[Job]:
        return [{self.id_field: place, **self.shape(body)} for place, body in enumerate(self.posted, 1)]


@contextmanager
def serving(service: Ensembl, base: str = "/jobs") -> Iterator[Ensembl]:
    """Serves the fake on loopback, with its jobs under the path `base`."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            service.asked.append(self.path)
            if self._troubled():
                return
            if self.path in service.others:
                self._answer(200, service.others[self.path])
            elif self.path == base:
                self._answer(service.list_status, service.all())
            elif (number := self.path.removeprefix(f"{base}/")).isdigit() and int(number) <= len(service.posted):
                self._answer(200, service.job(int(number)))
            else:
                self._answer(404, {"error": "no such job"})

        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if service.errors and service.errors[0][0] == 0:
                service.errors.pop(0)
                service.post(body)
                self.close_connection = True
            elif not self._troubled():
                self._answer(201, service.post(body))

        def _troubled(self) -> bool:
            if not service.errors:
                return False
            status, text = service.errors.pop(0)
            self._answer(status, text)
            return True

        def _answer(self, status: int, answer: Any) -> None:
            content = answer.encode() if isinstance(answer, str) else json.dumps(answer).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, format: str, *args: Any) -> None:
            pass

    is_over = threading.Event()

    def serve() -> None:
        while not is_over.is_set():
            server.handle_request()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=serve)
        thread.start()
        service.url = f"http://127.0.0.1:{server.server_port}"
        try:
            yield service
        finally:
            is_over.set()
            socket.create_connection(("127.0.0.1", server.server_port)).close()  # This wakes the thread.
            thread.join(60)


def fields(job: Mapping[str, Any], *names: str) -> tuple[Any, ...]:
    return tuple(job[name] for name in names)
