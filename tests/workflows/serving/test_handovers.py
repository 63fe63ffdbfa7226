"""Tests the handover service's API, lockd.handover.v1, over gRPC and HTTP."""

import asyncio
import json
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd.serving.http.openapi.document import document
from lockd.workflows.jobs import Level
from lockd.workflows.serving import paging
from lockd.workflows.serving.rest_handovers import API
from lockd_client.proto import handover_pb2 as pb
from lockd_client.proto.handover_pb2_grpc import HandoverServiceStub
from tests.gateway.openapi import references
from tests.workflows.handover import samples
from tests.workflows.serving.service import Service, serving

pytestmark = pytest.mark.slow

SECRET = "s3cret"


def run(test: Coroutine[Any, Any, None]) -> None:
    asyncio.run(test)


def request(folder: Path, **fields: Any) -> pb.SubmitRequest:
    uri = samples.sqlite(folder / f"{samples.CORE}.db").uri
    return pb.SubmitRequest(**{"src_uri": uri, "contact": "ann@example.org", "comment": "new genes", **fields})


def stub(service: Service) -> Any:
    return HandoverServiceStub(grpc.aio.insecure_channel(f"127.0.0.1:{service.server.grpc_port}"))


def test_handover_list_pages_stay_within_the_size_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paging, "PAGE_BYTES", 5900)

    async def go() -> None:
        async with serving(tmp_path) as service:
            calls, message = stub(service), request(tmp_path, comment="x" * 2000)
            for token in "abc":
                message.token = token
                await calls.Submit(message)
            first = await calls.List(pb.ListRequest())
            second = await calls.List(pb.ListRequest(page_token=first.next_page_token))
            assert [[each.token for each in page.handovers] for page in (first, second)] == [["c", "b"], ["a"]]
            assert second.next_page_token == ""

    run(go())


def test_handover_submit_is_idempotent_for_the_same_id_and_content(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            calls, message = stub(service), request(tmp_path, token="friday-1")
            first = await calls.Submit(message)
            Path(message.src_uri.removeprefix("sqlite:///")).unlink()  # a repeated submission must not need the source
            again = await calls.Submit(message)
            assert (first.existed, again.existed, again.handover) == (False, True, first.handover)
            message.comment = "others"
            with pytest.raises(grpc.aio.AioRpcError) as raised:
                await calls.Submit(message)
            assert raised.value.code() is grpc.StatusCode.INVALID_ARGUMENT

    run(go())


def test_handover_update_stream_sends_each_report_once_and_ends_when_the_handover_is_deleted(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            calls = stub(service)
            token = (await calls.Submit(request(tmp_path))).handover.token
            service.report(token, Level.INFO, "one")
            told: list[str] = []
            async for response in calls.Watch(pb.WatchRequest(token=token)):
                told += [report.message for report in response.reports]
                last = response.handover
                if told == ["one"]:
                    service.report(token, Level.INFO, "two")
                elif last.state == pb.QUEUED:
                    service.jobs.delete("handover", token)
            assert (told, last.state) == (["one", "two"], pb.CANCELLED)

    run(go())


def test_oversized_handover_report_list_is_truncated_by_get_and_split_by_the_watch_rpc(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paging, "RESPONSE_BYTES", 2500)
    monkeypatch.setattr("lockd.workflows.serving.handovers.RESPONSE_BYTES", 2500)

    async def go() -> None:
        async with serving(tmp_path) as service:
            calls = stub(service)
            token = (await calls.Submit(request(tmp_path))).handover.token
            for letter in "abcd":
                service.report(token, Level.INFO, letter * 1000)
            service.jobs.cancel("handover", token)
            warning, *kept = (await calls.Get(pb.GetRequest(token=token))).reports
            assert warning.message.startswith("2 earlier reports are left out")
            assert [report.message[0] for report in kept] == ["c", "d", "H"]
            watched = [response.reports async for response in calls.Watch(pb.WatchRequest(token=token))]
            assert ["".join(report.message[0] for report in reports) for reports in watched] == ["ab", "cdH"]

    run(go())


def test_handover_updates_are_streamed_over_http_as_server_sent_events(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            token = (await stub(service).Submit(request(tmp_path))).handover.token
            async with service.http.stream("GET", f"/v1/handovers/{token}/watch") as answer:
                lines = [line async for line in answer.aiter_lines() if _deletes_it(service, token, line)]
            data = [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: ")]
            assert [each["handover"]["state"] for each in data] == ["QUEUED", "CANCELLED"]

    run(go())


def _deletes_it(service: Service, token: str, line: str) -> bool:
    if "QUEUED" in line:
        service.jobs.delete("handover", token)
    return True


def test_handover_list_pages_are_complete_and_do_not_overlap(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            message = request(tmp_path)
            tokens = []
            for number in range(5):
                message.token = f"t{number}"
                tokens.append((await stub(service).Submit(message)).handover.token)
            found: list[str] = []
            page = ""
            while True:
                query: dict[str, Any] = {
                    "pageSize": 2,
                    "pageToken": page,
                    "contact": "ann@example.org",
                    "states": ["QUEUED", "FAILED"],
                }
                answer = (await service.http.get("/v1/handovers", params=query)).json()
                found += [each["token"] for each in answer["handovers"]]
                page = answer["nextPageToken"]
                if not page:
                    break
            assert found == tokens[::-1]
            for wrong in ({"pageSize": 1001}, {"pageToken": "x"}, {"states": ["STATE_UNSPECIFIED"]}):
                assert (await service.http.get("/v1/handovers", params=wrong)).status_code == 400

    run(go())


def test_handover_api_responses_never_contain_database_passwords(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            uri = f"mysql://ann:{SECRET}@127.0.0.1:1/{samples.CORE}"
            spec = {"src_uri": uri, "contact": "a@b.c", "comment": f"from {uri}"}
            said = [(await service.http.post(path, json=spec)).text for path in ("/handovers", "/jobs")]
            token = (await stub(service).Submit(request(tmp_path, comment=f"from {uri}"))).handover.token
            service.report(token, Level.ERROR, f"Handover failed: {uri} has gone")
            for path in ("/v1/handovers", "/handovers", "/metrics", "/v1/status"):
                said.append((await service.http.get(path)).text)
            for path in (f"/v1/handovers/{token}", f"/handovers/{token}"):
                said.append((await service.http.get(path)).text)
                assert "127.0.0.1:1" in said[-1]
            assert not [each for each in (*said, *service.rejected) if SECRET in each]

    run(go())


def test_handover_api_has_a_route_for_every_rpc_and_no_broken_openapi_references() -> None:
    whole = document(API)
    assert {route.call for route in API.routes} == {
        method.name for method in pb.DESCRIPTOR.services_by_name["HandoverService"].methods
    }
    for reference in references(whole):
        found = whole
        for part in reference.removeprefix("#/").split("/"):
            found = found[part]
        assert found
    assert all(verb["summary"] for path in whole["paths"].values() for verb in path.values())
