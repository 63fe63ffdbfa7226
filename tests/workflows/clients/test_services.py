"""Tests how the handover and event clients handle a service that answers slowly, wrongly or not at all.

The service here is a small scripted HTTP server.
"""

import json
import ssl
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from lockd_client import InvalidArgument, LimitReached, PermissionDenied, Unauthenticated
from lockd_client.event import EventClient
from lockd_client.handover import Conflict, HandoverClient, NoAnswer, NotFound, ServiceError
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

TOKEN = "t" * 40
SPEC = {"src_uri": "mysql://ada:S3cret@db1:3306/x_core_100_1", "contact": "ada@example.org", "comment": "new"}

Answer = tuple[int, Any] | None


class Server(ThreadingHTTPServer):
    """A scripted HTTP server that gives its `answers` in order and then repeats the last one.

    Each answer is a status and a JSON body, or None to close the connection without a response.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers: list[Answer] = []
        self.asked: list[tuple[str, str, Any]] = []
        self.headers: dict[str, str] = {}
        self.uri = f"http://127.0.0.1:{self.server_address[1]}"


class Handler(BaseHTTPRequestHandler):
    server: Server

    def _answer(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.asked.append((self.command, self.path, json.loads(body) if body else None))
        self.server.headers = dict(self.headers)
        answers = self.server.answers
        answer = answers.pop(0) if len(answers) > 1 else answers[0]
        if answer is None:
            self.close_connection = True
            return
        content = answer[1] if isinstance(answer[1], bytes) else json.dumps(answer[1]).encode()
        self.send_response(answer[0])
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Location", "http://elsewhere/")
        self.end_headers()
        self.wfile.write(content)

    def do_GET(self) -> None:
        self._answer()

    def do_POST(self) -> None:
        self._answer()

    def do_DELETE(self) -> None:
        self._answer()

    def log_message(self, format: str, *arguments: Any) -> None: ...


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield server
        server.shutdown()
        thread.join(60)


def test_a_handover_whose_answer_was_lost_is_submitted_once(server: Server) -> None:
    server.answers = [None, (503, {"error": "starting"}), (200, "its token")]
    assert HandoverClient(server.uri).submit_handover(SPEC) == "its token"
    assert len(server.asked) == 3
    assert {(method, path) for method, path, _ in server.asked} == {("POST", "/handovers")}
    assert len({body["token"] for _, _, body in server.asked}) == 1, "by which the service knows it again"
    HandoverClient(server.uri).submit_handover(SPEC)
    assert server.asked[-1][2]["token"] != server.asked[0][2]["token"]
    HandoverClient(server.uri).submit_handover({**SPEC, "token": "my-own"})
    assert server.asked[-1][2] == {**SPEC, "token": "my-own"}


def test_an_event_whose_answer_was_lost_is_submitted_once(server: Server) -> None:
    server.answers = [None, (200, {"event": {}, "processes": [], "job_id": 7})]
    assert EventClient(server.uri + "/").submit_job({"type": "new_assembly", "genome": "x"}) == 7
    first, second = server.asked
    assert first == second
    assert first[1].startswith("/jobs?id=")
    EventClient(server.uri).submit_event({"type": "a", "genome": "x"}, if_running="refuse", id="mine")
    assert server.asked[-1][1] == "/jobs?id=mine&if_running=refuse"


def test_delete_succeeds_if_its_retry_finds_the_job_gone(server: Server) -> None:
    server.answers = [None, (404, {"error": "no such job"})]
    assert EventClient(server.uri).delete_job("dump dna", 7) is True
    assert server.asked[-1][:2] == ("DELETE", "/jobs/dump%20dna/7")
    with pytest.raises(NotFound, match="no such job"):
        EventClient(server.uri).delete_job("dump_dna", 7)


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (400, InvalidArgument),
        (401, Unauthenticated),
        (403, PermissionDenied),
        (404, NotFound),
        (409, Conflict),
        (500, ServiceError),
    ],
)
def test_handover_client_raises_the_servers_error_for_a_refused_request_without_retrying(
    server: Server, status: int, error: type[Exception]
) -> None:
    server.answers = [(status, {"error": "because"})]
    with pytest.raises(error, match="because"):
        HandoverClient(server.uri).list_handovers()
    assert len(server.asked) == 1


@pytest.mark.parametrize(("answer", "error"), [((429, {}), LimitReached), ((503, {}), NoAnswer), (None, NoAnswer)])
def test_transient_errors_are_retried_until_the_timeout(
    server: Server, monkeypatch: pytest.MonkeyPatch, answer: Answer, error: type[Exception]
) -> None:
    clock = SimpleNamespace(monotonic=lambda: TIMEOUT_S * len(server.asked), sleep=lambda _seconds: None)
    monkeypatch.setattr("lockd_client._ensembl.http.time", clock)  # Each attempt seems to take TIMEOUT_S.
    server.answers = [answer]
    with pytest.raises(error):
        HandoverClient(server.uri, timeout=3 * TIMEOUT_S).list_handovers()
    assert len(server.asked) == 3


def test_error_for_an_unreachable_workflow_service_explains_how_to_find_or_retry_the_submission() -> None:
    uri = f"http://127.0.0.1:{free_port()}"
    with pytest.raises(NoAnswer, match=r"`lockd handover serve`.*see retrieve_handover\('mine'\)"):
        HandoverClient(uri, timeout=0.3).submit_handover({**SPEC, "token": "mine"})
    with pytest.raises(NoAnswer, match="submit it again with id='mine'"):
        EventClient(uri, timeout=0.3).submit_event({"type": "a", "genome": "x"}, id="mine")


def test_access_token_is_not_sent_to_proxies_redirects_or_remote_http(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.answers = [(200, [])]
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    HandoverClient(server.uri, token=TOKEN).list_handovers(100)
    assert server.headers["Authorization"] == f"Bearer {TOKEN}"
    assert server.asked[-1][1] == "/handovers?release=100"
    monkeypatch.setenv("LOCKD_TOKEN", TOKEN)
    EventClient(server.uri).events()
    assert server.headers["Authorization"] == f"Bearer {TOKEN}"
    with pytest.raises(InvalidArgument, match="in clear"):
        HandoverClient("http://service.example.org/")
    HandoverClient("http://service.example.org/", insecure=True)
    HandoverClient("https://service.example.org/")
    server.answers = [(307, {})]
    with pytest.raises(ServiceError, match="another address: http://elsewhere/"):
        HandoverClient(server.uri).list_handovers()
    assert len(server.asked) == 3


@pytest.mark.slow
def test_event_client_accepts_an_https_service_only_if_its_certificate_is_trusted(
    server: Server, tmp_path: Path
) -> None:
    authority = CertificateAuthority(tmp_path)
    cert, key = authority.node(1)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.answers = [(200, ["new_assembly"])]
    uri = server.uri.replace("http:", "https:")
    assert EventClient(uri, cacert=authority.ca, token=TOKEN).events() == ["new_assembly"]
    with pytest.raises(NoAnswer, match="not trusted.*cacert="):
        EventClient(uri).events()


def test_non_json_response_raises_service_error(server: Server) -> None:
    server.answers = [(200, b"<html>")]
    with pytest.raises(ServiceError, match="did not respond with JSON"):
        HandoverClient(server.uri).list_handovers()


@pytest.mark.parametrize(
    "make",
    [
        lambda: HandoverClient("localhost:2181"),
        lambda: HandoverClient("mysql://ada:S3cret@db1/x"),
        lambda: HandoverClient("http://ada:S3cret@host/"),
        lambda: EventClient("http://host:S3cret/"),
        lambda: EventClient("http://host/?a=S3cret"),
        lambda: EventClient(timeout=0),
    ],
)
def test_workflow_clients_reject_an_invalid_uri_or_timeout_without_revealing_passwords(
    make: Callable[[], object],
) -> None:
    with pytest.raises(ValueError, match=r"uri|timeout") as refused:
        make()
    assert "S3cret" not in str(refused.value)


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"src_uri": ""}, "src_uri is missing"),
        ({"contact": None}, "contact is missing"),
        ({"comment": " "}, "comment is missing"),
        ({"contact": "ada"}, "contact is 'ada'; it must be an email address"),
        ({"src_uri": "mysql://ada:S3cret@db1:3306/"}, "src_uri names no database"),
        ({"tgt_uri": "S3cret"}, "tgt_uri names no database"),
    ],
)
def test_an_invalid_handover_is_refused_at_once(changed: dict[str, Any], reason: str) -> None:
    with pytest.raises(ValueError, match=reason) as refused:
        HandoverClient().submit_handover({**SPEC, **changed})
    assert "S3cret" not in str(refused.value)


def test_handover_summary_email_has_only_the_latest_handover_of_each_database(caplog: pytest.LogCaptureFixture) -> None:
    def handover(name: str, state: str, contact: str = "ada@example.org") -> dict[str, str]:
        uri = f"mysql://u@db1:3306/{name}" if name != "d" else "sqlite:////srv/d.db"
        return {
            "src_uri": uri,
            "contact": contact,
            "state": state,
            "current_message": "A retry failed",
            "handover_token": "t",
        }

    handovers = [
        handover("a", "SUCCEEDED"),
        handover("a", "FAILED"),
        handover("b", "FAILED"),
        handover("c", "RETRYING"),
        handover("c", "SUCCEEDED", "eve@example.org"),
        handover("e", "SUCCEEDED", "eve@example.org"),
        handover("d", "CANCELLED"),
    ]
    with caplog.at_level("INFO"):
        summary = HandoverClient().handover_summary_email(handovers, "ada@example.org")
    assert summary == {"a": "success", "b": "failed", "c": "in progress", "d": "failed"}
    assert "Handover t - a : success" in caplog.messages
    with caplog.at_level("INFO"):
        HandoverClient().print_handover_detail({**handovers[0], "report_time": "2026-12-18T05:00:00.123"})
    assert "A retry failed on 2026-12-18 05:00" in caplog.text


def test_handover_client_does_not_log_the_database_password(server: Server, caplog: pytest.LogCaptureFixture) -> None:
    server.answers = [(200, "t")]
    with caplog.at_level("DEBUG"):
        HandoverClient(server.uri).submit_handover(SPEC)
    assert "Submitting mysql://ada@db1:3306/x_core_100_1 for handover" in caplog.text
    assert "S3cret" not in caplog.text
