"""Tests the implementation of Ensembl's handover REST API, as Ensembl's clients use it."""

import asyncio
from collections.abc import Coroutine
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows.jobs import Level
from tests.workflows.handover import samples
from tests.workflows.serving.service import Service, serving

pytestmark = pytest.mark.slow

DETAILS = {
    "id",
    "message",
    "comment",
    "handover_token",
    "contact",
    "src_uri",
    "tgt_uri",
    "report_time",
    "progress_complete",
    "progress_total",
}


def run(test: Coroutine[Any, Any, None]) -> None:
    asyncio.run(test)


async def submitted(service: Service, folder: Path, name: str = samples.CORE, base: str = "/handovers") -> str:
    uri = samples.sqlite(folder / f"{name}.db").uri
    spec = {"src_uri": uri, "contact": "ann@example.org", "comment": "new genes", "type": "new_genebuild"}
    answer = await service.http.post(base, json=spec)
    assert answer.status_code == 200, answer.text
    token = answer.json()
    assert isinstance(token, str)
    return token


@pytest.mark.parametrize("base", ["/handovers", "/jobs"])
def test_handover_can_be_submitted_read_listed_and_deleted(tmp_path: Path, base: str) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            token = await submitted(service, tmp_path, base=base)
            (detail,) = (await service.http.get(f"{base}/{token}")).json()
            assert set(detail) >= DETAILS
            assert (detail["handover_token"], detail["progress_complete"], detail["progress_total"]) == (token, 0, 3)
            datetime.strptime(detail["report_time"], "%Y-%m-%dT%H:%M:%S.%f")  # noqa: DTZ007  # as clients read it
            (listed,) = (await service.http.get(base)).json()
            assert listed["handover_token"] == token
            assert "current_message" in listed
            assert (await service.http.delete(f"{base}/{token}/")).json() == token
            assert (await service.http.get(f"{base}/{token}")).status_code == 404
            assert (await service.http.delete(f"{base}/{token}")).status_code == 404

    run(go())


def test_path_with_a_double_slash_is_accepted(tmp_path: Path) -> None:
    """Ensembl's newer clients put a slash before the path even if their base URI ends with one."""

    async def go() -> None:
        async with serving(tmp_path) as service:
            answer = await service.http.get(f"{service.http.base_url}//jobs")
            assert (answer.status_code, answer.json()) == (200, [])

    run(go())


def test_handover_message_is_the_latest_report_that_is_not_a_warning(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            token = await submitted(service, tmp_path)
            for level, message, shown in (
                (Level.INFO, "begun", "begun"),
                (Level.WARN, "slow", "begun"),
                (Level.ERROR, "Handover failed", "Handover failed"),
                (Level.WARN, "no mail", "Handover failed"),
                (Level.INFO, "retried", "retried"),
            ):
                service.report(token, level, message)
                (detail,) = (await service.http.get(f"/handovers/{token}")).json()
                assert detail["message"] == shown

    run(go())


def test_handover_list_filters_by_ensembl_release_and_is_sorted_newest_first(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            first = await submitted(service, tmp_path)
            second = await submitted(service, tmp_path, "bacteria_0_collection_core_47_100_1")

            async def tokens(query: str) -> list[str]:
                return [each["handover_token"] for each in (await service.http.get(f"/handovers{query}")).json()]

            assert await tokens("?release=100") == [second, first]
            assert await tokens("?release=47") == []
            assert (await service.http.get("/handovers?release=next")).status_code == 400

    run(go())


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"src_uri": None}, "src_uri: is missing"),
        ({"contact": None}, "contact: is missing"),
        ({"comment": None}, "comment: is missing"),
        ({"contact": "nobody"}, "contact: is not a valid email address"),
        ({"src_uri": "x"}, "src_uri"),
        ({"src_uri": "sqlite:////nowhere/x_core_100_1.db"}, "does not exist"),
    ],
)
def test_rejected_handover_request_gets_status_400_with_the_reason_and_is_reported(
    tmp_path: Path, change: dict[str, str | None], said: str
) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            spec = {"src_uri": samples.sqlite(tmp_path / f"{samples.CORE}.db").uri, "contact": "a@b.c", "comment": "x"}
            wrong = {name: value for name, value in (spec | change).items() if value is not None}
            answer = await service.http.post("/handovers", json=wrong)
            assert answer.status_code == 400
            assert said in answer.json()["error"]
            assert [said in each for each in service.rejected] == [True]

    run(go())


def test_handover_request_body_that_is_not_json_is_refused(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            assert (await service.http.post("/handovers", content=b"src_uri=x")).status_code == 415
            answer = await service.http.post("/handovers", content=b"[", headers={"content-type": "application/json"})
            assert answer.status_code == 400
            assert "not valid JSON" in answer.json()["error"]

    run(go())


def test_root_ping_and_apidocs_routes_respond(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            assert "title" in (await service.http.get("/")).json()
            assert (await service.http.get("/ping")).json() == {"status": "ok"}
            page = await service.http.get("/", headers={"accept": "text/html"})
            assert (page.status_code, page.headers["location"]) == (307, "ui/")
            assert (await service.http.get("/apidocs")).status_code == 200

    run(go())


async def test_handover_list_that_is_cut_links_to_the_rest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(tmp_path) as service:
        older = await submitted(service, tmp_path)
        await submitted(service, tmp_path, "mus_musculus_core_100_39")
        assert not (await service.http.get("/handovers")).links
        monkeypatch.setattr("lockd.workflows.serving.rest_handovers.LISTED_MAX", 1)
        cut = await service.http.get("/handovers")
        rest = await service.http.get(cut.url.join(cut.links["next"]["url"]))
        assert [each["token"] for each in rest.json()["handovers"]] == [older]


async def test_report_of_a_running_handover_does_not_change_with_its_progress(tmp_path: Path) -> None:
    async with serving(tmp_path) as service:
        token = await submitted(service, tmp_path)
        service.run(token, "datachecks", "Checksumming the source: 1 of 2 tables")
        (detail,) = (await service.http.get(f"/handovers/{token}")).json()
    assert detail["message"] == f"Handling {detail['src_uri']}"
