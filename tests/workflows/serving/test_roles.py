"""Tests every RPC and HTTP route of both workflow services with every role, and without a valid access token."""

import re
import uuid
from http import HTTPStatus
from unittest.mock import Mock

import grpc
import pytest
from google.protobuf.json_format import ParseDict
from google.protobuf.message_factory import GetMessageClass
from starlette.routing import Mount

from lockd.config import Auth
from lockd.serving.http.app_factory import create_app
from lockd.workflows import handover
from lockd.workflows.serving.callers import TokenAuth
from lockd.workflows.serving.main import event_service, handover_service
from lockd.workflows.settings import LockdSettings
from lockd_client.proto import event_pb2, handover_pb2
from tests.support.eventually import TIMEOUT_S
from tests.support.node import running
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.handover import samples
from tests.workflows.serving.credentials import call, secret, token
from tests.workflows.serving.service import serving

pytestmark = pytest.mark.slow

TOKENS = (token("read", "read"), token("lock", "lock"), token("admin", "admin"))
CALLERS = ("", "unknown", "read", "lock", "admin")

# Each of these has the expected outcome for each of the CALLERS.
PUBLIC = ("OK", "OK", "OK", "OK", "OK")
READ = ("UNAUTHENTICATED", "UNAUTHENTICATED", "OK", "OK", "OK")
LOCK = ("UNAUTHENTICATED", "UNAUTHENTICATED", "PERMISSION_DENIED", "OK", "OK")

COMMON = {
    "Submit": LOCK,
    "Retry": LOCK,
    "Cancel": LOCK,
    "Delete": LOCK,
    "Get": READ,
    "List": READ,
    "Watch": READ,
    "Status": READ,
    "POST /jobs": LOCK,
    "GET /v1/status": READ,
    "GET /v1/diagnosis": READ,
    "GET /metrics": READ,
    "GET /ping": READ,
    "GET /": PUBLIC,
    "GET /livez": PUBLIC,
    "GET /readyz": PUBLIC,
    "GET /openapi.json": PUBLIC,
    "GET /apidocs": PUBLIC,
    "GET /apidocs/page.css": PUBLIC,
    "GET /apidocs/page.js": PUBLIC,
    "GET /apidocs/swagger-ui-bundle.js": PUBLIC,
    "GET /apidocs/swagger-ui.css": PUBLIC,
    "GET /ui": PUBLIC,
    "GET /ui/": PUBLIC,
    "GET /ui/files/{file}": PUBLIC,
}
ACCESS = {
    "handover": {
        **COMMON,
        "DryRun": LOCK,
        "ListEventJobs": READ,
        "CountOverlaps": READ,
        "GET /v1/overlaps": READ,
        "POST /v1/dry-runs": LOCK,
        "POST /v1/handovers": LOCK,
        "POST /v1/handovers/{token}/retry": LOCK,
        "POST /v1/handovers/{token}/cancel": LOCK,
        "DELETE /v1/handovers/{token}": LOCK,
        "GET /v1/handovers": READ,
        "GET /v1/handovers/{token}": READ,
        "GET /v1/handovers/{token}/watch": READ,
        "GET /v1/handovers/{token}/event-jobs": READ,
        "POST /handovers": LOCK,
        "DELETE /handovers/{token}": LOCK,
        "DELETE /handovers/{token}/": LOCK,
        "GET /handovers": READ,
        "GET /handovers/{token}": READ,
        "GET /handovers/{token}/": READ,
        "GET /jobs/stop/{token}": LOCK,
        "POST /jobs/stop/{token}": LOCK,
        "GET /jobs/restart?handover_token={token}&task_name=dbcopy": LOCK,
        "POST /jobs/restart?handover_token={token}&task_name=dbcopy": LOCK,
        "DELETE /jobs/{token}": LOCK,
        "DELETE /jobs/{token}/": LOCK,
        "GET /jobs": READ,
        "GET /jobs/{token}": READ,
        "GET /jobs/{token}/": READ,
        "GET /ui/handover": PUBLIC,
    },
    "event": {
        **COMMON,
        "ListTypes": READ,
        "POST /v1/jobs": LOCK,
        "POST /v1/jobs/{process}/{id}/retry": LOCK,
        "POST /v1/jobs/{process}/{id}/cancel": LOCK,
        "DELETE /v1/jobs/{process}/{id}": LOCK,
        "GET /v1/jobs": READ,
        "GET /v1/jobs/{process}/{id}": READ,
        "GET /v1/jobs/{process}/{id}/watch": READ,
        "GET /v1/types": READ,
        "POST /jobs/{process}/{id}/retry": LOCK,
        "DELETE /jobs/{process}/{id}": LOCK,
        "GET /jobs/{process}": READ,
        "GET /jobs/{process}/{id}": READ,
        "GET /events": READ,
        "GET /processes": READ,
        "GET /ui/job": PUBLIC,
    },
}

SUBMITS = re.compile(r"Submit|DryRun|POST (/v1)?/(jobs|handovers|dry-runs)")
HTTP_OUTCOMES: dict[int, str] = {
    HTTPStatus.OK: "OK",
    HTTPStatus.UNAUTHORIZED: "UNAUTHENTICATED",
    HTTPStatus.FORBIDDEN: "PERMISSION_DENIED",
}


class HandoverApi:
    """Provides the handover service, with valid requests and jobs for its calls."""

    kind = "handover"
    protocol = handover_pb2.DESCRIPTOR.services_by_name["HandoverService"]

    def __init__(self, request):
        folder = request.getfixturevalue("tmp_path")
        self._jobs = request.getfixturevalue("jobs")
        self._source = samples.sqlite(folder / "source" / f"{samples.CORE}.db")
        (folder / "staging").mkdir()
        self._settings = handover.Settings.of({"staging_uri": f"sqlite:///{folder}/staging/"}, folder)
        self.make = handover_service(self._settings)

    def submission(self, _row=""):
        return {"src_uri": self._source.uri, "contact": "ada@example.org", "comment": "new genes"}

    def new_job(self, has_ended):
        job = self._jobs.submit(self.kind, handover.check(self._settings, self.submission()))
        if has_ended:
            self._jobs.cancel(self.kind, job.id)
        return {"token": job.id}


class EventApi:
    """Provides the event service, with valid requests and jobs for its calls."""

    kind = "event"
    protocol = event_pb2.DESCRIPTOR.services_by_name["EventService"]

    def __init__(self, request):
        self._events = request.getfixturevalue("events")
        self.make = event_service(self._events)

    def submission(self, row):
        event = {"type": "new_assembly", "genome": uuid.uuid4().hex}
        return event if row == "POST /jobs" else {"event": event}

    def new_job(self, has_ended):
        job, _ = self._events.submit(self.submission("POST /jobs"))
        if has_ended:
            self._events.cancel(job.process, job.id)
        return {"process": job.process, "id": job.id}


@pytest.fixture(params=[HandoverApi, EventApi], ids=["handover", "event"])
def api(request):
    return request.param(request)


def revisions(service):
    with service.jobs.database.reading() as connection:
        return connection.exec_driver_sql("SELECT number, revision FROM lockd_jobs").all()


async def call_rpc(channel, method, caller, fields):
    request = ParseDict(fields, GetMessageClass(method.input_type)(), ignore_unknown_fields=True)
    metadata = [("authorization", f"Bearer {secret(caller)}")] if caller else []
    rpc = channel.unary_stream(f"/{method.containing_service.full_name}/{method.name}")
    try:
        replies = [reply async for reply in rpc(request.SerializeToString(), metadata=metadata, timeout=TIMEOUT_S)]
    except grpc.aio.AioRpcError as error:
        return error.code().name
    assert replies
    return "OK"


async def call_route(service, row, caller, job, body):
    verb, path = row.format(file="job.js", **job).split()
    response = await call(service, verb, path, caller, json=body, follow_redirects=True)
    return HTTP_OUTCOMES.get(response.status_code) or response.text


async def test_table_has_a_row_for_every_rpc_and_route(api, tmp_path, monkeypatch):
    spy = Mock(wraps=create_app)
    monkeypatch.setattr("lockd.workflows.serving.server.create_app", spy)
    async with serving(tmp_path, kind=api.kind, make=api.make):
        routes = spy.call_args.args[0]
    served = set(api.protocol.methods_by_name)
    for route in routes:
        if isinstance(route, Mount):
            served.add(f"GET {route.path}/{{file}}")
        else:
            served.update(f"{verb} {route.path}" for verb in route.methods - {"HEAD"})
    assert served == {row.partition("?")[0] for row in ACCESS[api.kind]}


async def test_every_call_requires_its_role_and_changes_no_job_if_it_is_refused(api, tmp_path):
    async with running(auth=Auth(tokens=TOKENS)) as node:
        lockd = LockdSettings(endpoints=(f"127.0.0.1:{node.port}",))
        async with (
            serving(tmp_path, kind=api.kind, make=api.make, callers=TokenAuth(lockd), lockd=lockd) as service,
            grpc.aio.insecure_channel(f"127.0.0.1:{service.server.grpc_port}") as channel,
        ):
            ended_job = api.new_job(has_ended=True)
            for row, outcomes in ACCESS[api.kind].items():
                body = api.submission(row) if SUBMITS.fullmatch(row) else None
                changes_a_job = outcomes is LOCK and not body
                job = None if changes_a_job else ended_job
                for caller, expected in zip(CALLERS, outcomes, strict=True):
                    job = job or api.new_job(has_ended="retry" in row.lower())
                    before = revisions(service)
                    if method := api.protocol.methods_by_name.get(row):
                        outcome = await call_rpc(channel, method, caller, body or job)
                    else:
                        outcome = await call_route(service, row, caller, job, body)
                    assert outcome == expected, (row, caller)
                    if expected != "OK":
                        assert revisions(service) == before, (row, caller)
                    elif changes_a_job:
                        job = None
