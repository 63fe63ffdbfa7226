"""No event that is submitted or stored breaks a list, overflows a page, or is changed on its way."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest
from sqlalchemy import text, update

from lockd.workflows.event import Events
from lockd.workflows.jobs import Submission, tables
from lockd.workflows.serving import event_messages, paging, rest_events
from lockd.workflows.serving.main import event_service
from lockd_client.event import EventClient
from lockd_client.proto import event_pb2 as pb
from lockd_client.proto.event_pb2_grpc import EventServiceStub
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.event.hives import Hive
from tests.workflows.serving.service import Service, started

pytestmark = pytest.mark.slow

EVENT = {"type": "listed", "genome": "homo_sapiens"}
JSON = {"content-type": "application/json"}


@pytest.fixture
def service(tmp_path: Path, events: Events) -> Iterator[Service]:  # noqa: F811
    with started(tmp_path, kind="event", make=event_service(events)) as service:
        yield service


@pytest.fixture
def http(service: Service) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=f"http://127.0.0.1:{service.server.http_port}", timeout=60, trust_env=False) as client:
        yield client


@pytest.fixture
def stub(service: Service) -> Iterator[Any]:
    """Yields a gRPC client with the default message size limits."""
    with grpc.insecure_channel(f"127.0.0.1:{service.server.grpc_port}") as channel:
        yield EventServiceStub(channel)


def nested(depth: int, form: str = '{"a":%s}') -> str:
    head, tail = form.split("%s")
    return f"{head * depth}1{tail * depth}"


def store(service: Service, id: str, output: Any = None, **fields: Any) -> None:
    """Stores a job without validating its event."""
    spec = {"event": EVENT | fields, "process": "list", "job": id, "hive": None}
    labels = {"process": "list", "genome": EVENT["genome"], "job": id}
    job = service.jobs.submit("event", Submission(spec, labels, id=f"{id}:list"))
    with service.jobs.database.writing() as connection:
        connection.execute(
            update(tables.jobs).where(tables.jobs.c.number == job.number).values(memory={"output": output})
        )


def pages(stub: Any, **request: Any) -> list[pb.ListResponse]:
    found = [stub.List(pb.ListRequest(**request))]
    while found[-1].next_page_token:
        found.append(stub.List(pb.ListRequest(**request, page_token=found[-1].next_page_token)))
    return found


def test_invalid_event_field_gets_status_400_with_the_reason_and_is_reported(service, http):
    cases = {
        '"share": NaN': "event.share: is not a valid JSON number (NaN)",
        '"share": [1e999]': "event.share[0]: is not a valid JSON number",
        '"at": {"ns": 1769795531000000001}': "event.at.ns: is an integer beyond 2^53",
        f'"at": {10**400}': "event.at: is an integer beyond 2^53",
        '"\\ud800": 1': "lone surrogate",
        f'"deep": {nested(600)}': "event.deep: is nested more than 50 levels deep",
        f'"{"k" * 500_000}": [{"0," * 200_000}0]': "longer than the limit of 1000 characters",
        '"genome": 9606': "genome: must be a JSON string",
        '"type": ["listed"]': "type: must be a JSON string",
    }
    for field, reason in cases.items():
        event = f'{{"type": "listed", "genome": "g", {field}}}'
        for path, body in (("/jobs", event), ("/v1/jobs", f'{{"event": {event}}}')):
            response = http.post(path, content=body, headers=JSON)
            assert response.status_code == 400, (path, response.text)
            assert reason in response.text, (path, response.text)
            assert reason in service.rejected.pop()
    for request in ({"event": "listed"}, {"event": EVENT, "id": 5}):
        assert http.post("/v1/jobs", json=request).status_code == 400
    assert (len(service.rejected), service.jobs.list().jobs) == (2, ())


def test_a_json_syntax_error_is_explained(http):
    for body, cause in (
        ('{"type": "listed",\n// why\n"genome": "g"}', "line 2 column 1"),
        ("{'type': 'listed'}", "enclosed in double quotes"),
    ):
        for path in ("/jobs", "/v1/jobs"):
            response = http.post(path, content=body, headers=JSON)
            assert response.status_code == 400, response.text
            assert cause in response.text


def test_grpc_event_with_nan_or_an_id_too_large_for_a_double_is_refused(service, stub):
    for name, value in (("share", float("nan")), ("event_id", 2**53 + 1)):
        request = pb.SubmitRequest()
        request.event.update(EVENT | {name: value})
        with pytest.raises(grpc.RpcError, match=f"(?s)INVALID_ARGUMENT.*event.{name}: is"):
            stub.Submit(request)
    assert len(service.rejected) == 2


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_json_event_with_a_byte_order_mark_is_accepted(http, encoding):
    event = EVENT | {"by": "José", "avogadro": 6.02e23}
    for path, body in (("/jobs", event), ("/v1/jobs", {"event": event})):
        content = json.dumps(body, ensure_ascii=False, indent=1).replace("\n", "\r\n").encode(encoding)
        assert http.post(path, content=content, headers=JSON).status_code == 200
    assert [job["input"]["event"] for job in http.get("/jobs/list").json()] == [event, event]


@pytest.mark.parametrize(("form", "depth_max"), [('{"a":%s}', 32), ("[%s]", 48)])
def test_value_too_deep_for_protobuf_is_shown_as_json_text(service, stub, form, depth_max):
    store(service, "fits", x=json.loads(nested(depth_max, form)))
    store(service, "deep", output={"x": json.loads(nested(700, form))}, x=json.loads(nested(depth_max + 1, form)))
    deep, fits = stub.List(pb.ListRequest()).jobs
    assert event_messages.from_struct(fits.event)["x"] == json.loads(nested(depth_max, form))
    innermost = json.dumps(json.dumps(json.loads(nested(1, form))))
    assert event_messages.from_struct(deep.event)["x"] == json.loads(nested(depth_max, form).replace("1", innermost))
    assert deep.HasField("output")


def test_ehive_jobs_created_outside_lockd_are_listed_despite_unusual_data(http, stub, hive: Hive):  # noqa: F811
    outputs = ['{"p": NaN}', f'{{"p": {10**400}}}', '{"p": "\\ud800"}', nested(100_000, "[%s]"), nested(200)]
    for output in outputs:
        hive.execute("INSERT INTO result VALUES (:id, :output)", id=hive.job("dump_dna", "DONE"), output=output)
    hive.execute("""UPDATE job SET input_id = '{"timestamp" => "1900-01-01"}' WHERE job_id = 1""")
    hive.execute("UPDATE job SET input_id = :input WHERE job_id = 2", input=nested(90, "{a => %s}"))
    assert len(stub.List(pb.ListRequest(process="dump_dna")).jobs) == len(outputs)
    listed = http.get("/jobs/dump_dna").json()[::-1]
    assert [job["output"]["p"] for job in listed[:3]] == ["NaN", str(10**400), "\\ud800"]


def test_a_damaged_job_is_listed_and_can_be_deleted(service, stub):
    store(service, "one")
    with service.jobs.database.writing() as connection:
        connection.execute(text("UPDATE lockd_jobs SET spec = '{'"))
    (job,) = stub.List(pb.ListRequest()).jobs
    assert job.process == "list"
    assert job.id == "one"
    assert "spec" in job.message
    stub.Delete(pb.DeleteRequest(process="list", id="one"))
    assert service.jobs.list().jobs == ()


def test_event_job_list_pages_stay_within_the_size_limit(service, http, stub, hive: Hive, monkeypatch):  # noqa: F811
    monkeypatch.setattr(paging, "BATCH", 7)
    event = {"type": "assembled", "genome": "g", "genes": "x" * 99_000}
    for _ in range(12):
        hive.execute(
            "INSERT INTO result VALUES (:id, :output)", id=hive.job("dump_dna", "DONE"), output=json.dumps(event)
        )
    for _ in range(12):
        http.post("/jobs", json=event).raise_for_status()
    found = pages(stub, process="dump_dna")
    assert [int(job.id) for page in found for job in page.jobs] == list(range(24, 0, -1))
    assert [len(page.jobs) for page in found] == [10, 10, 4]
    assert max(page.ByteSize() for page in found) <= 1024 * 1024

    assert len(http.get("/jobs/dump_dna").json()) == 24
    monkeypatch.setattr(rest_events, "LISTED_BYTES_MAX", 1)
    first = http.get("/jobs/dump_dna")
    rest = http.get(first.url.join(first.links["next"]["url"])).json()["jobs"]
    assert (first.json()[-1]["id"], rest[0]["id"]) == (15, "14")
    with pytest.warns(RuntimeWarning, match="is incomplete: the oldest entries") as caught:
        assert EventClient(str(http.base_url)).list_jobs("dump_dna") == first.json()
    assert caught[0].filename == __file__


def test_job_output_over_the_response_size_limit_is_omitted(service, http, stub):
    store(service, "small", output={"n": 1})
    store(service, "large", output={"text": "x" * 5_000_000})
    large, small = (job for page in pages(stub) for job in page.jobs)
    assert (list(large.omitted), large.HasField("output"), large.event["type"]) == (["output"], False, "listed")
    assert (list(small.omitted), small.output["n"]) == ([], 1)
    assert http.get("/jobs/list/large").json()["omitted"] == ["output"]


def test_response_to_a_submitted_event_stops_repeating_the_event_for_each_job_at_the_size_limit(http, monkeypatch):
    monkeypatch.setattr(event_messages, "RESPONSE_BYTES", 1500)
    event = {"type": "new_assembly", "genome": "g", "genes": "x" * 1000}
    found = http.post("/v1/jobs", json={"event": event}).json()["jobs"]
    assert [(job.get("event"), job["omitted"]) for job in found] == [(event, []), (None, ["event"])]


def test_jobs_of_other_programs_are_filtered_before_they_fill_a_page(stub, hive):  # noqa: F811
    ids = [str(hive.job("dump_dna", status)) for status in ("FAILED", "READY", "FAILED", "READY")]
    found = pages(stub, process="dump_dna", states=["FAILED"], page_size=1)
    assert [[job.id for job in page.jobs] for page in found] == [[ids[2]], [ids[0]]]


def test_python_client_warns_if_the_jobs_of_other_programs_cannot_be_listed(http, hive):  # noqa: F811
    hive.execute("DROP TABLE job")
    with pytest.warns(RuntimeWarning, match="is incomplete: jobs of dump_dna that other programs created cannot"):
        assert EventClient(str(http.base_url)).list_jobs("dump_dna") == []


def test_event_with_100000_gene_ids_passes_through_each_api(service, http, stub):
    event = EVENT | {"genes": [f"ENSMUSG{number:011}.12" for number in range(100_000)]}
    request = pb.SubmitRequest()
    request.event.update(event)
    assert event_messages.from_struct(stub.Submit(request).jobs[0].event) == event
    for path, body in (("/jobs", event), ("/v1/jobs", {"event": event})):
        http.post(path, json=body).raise_for_status()
    assert [job.spec["event"] == event for job in service.jobs.list().jobs] == [True] * 3
