"""Tests keeping and reading the output of a failed job over gRPC and HTTP: who may do it, and its limits."""

from dataclasses import replace
from typing import Any

import pytest
from structlog.testing import capture_logs

from lockd.config import DeclaredToken
from lockd.machine.constants import DAY_MS, OUTPUT_BYTES_MAX
from lockd.machine.versions import OUTPUTS
from lockd_client.proto import lockd_pb2 as pb
from tests.server.calls import ask, refused
from tests.server.credentials import hashed
from tests.server.modes import AUTH, OPS, TEAM
from tests.support.node import Node, running, running_with_http

NAME, TEXT = "db/team/a", "Traceback:\n\t\x1b[31m<b>disk full</b>\x00\n"
READER, STRANGER = "r" * 40, "s" * 40
OTHERS = (
    DeclaredToken(name="reader", role="read", sha256=hashed(READER)),
    DeclaredToken(name="stranger", role="lock", prefixes=("web/",), sha256=hashed(STRANGER)),
)
DAILY: dict[str, Any] = {"name": NAME, "mode": pb.ONCE, "key": "k", "schedule": "@daily", "due_in_ms": DAY_MS}


def output(**change: Any) -> dict[str, Any]:
    return {"name": NAME, "key": "k", "attempt": 1, "host": "web1", "text": TEXT, **change}


async def fail(node: Node, secret: str = "") -> None:
    grant = await ask(node, "Lock", secret, owner="ann@web1", **DAILY)
    await ask(node, "Unlock", secret, token=grant.token)


async def test_only_an_admin_or_a_caller_who_may_take_the_lock_reads_the_output():
    async with running(auth=replace(AUTH, tokens=(*AUTH.tokens, *OTHERS))) as node:
        await fail(node, TEAM)
        assert not (await ask(node, "KeepOutput", OPS, **output())).kept
        assert (await ask(node, "KeepOutput", TEAM, **output())).kept
        for secret in TEAM, OPS:
            assert (await ask(node, "GetOutput", secret, name=NAME)).output.text == TEXT
        for secret in READER, STRANGER:
            assert (await refused(node, "GetOutput", secret, name=NAME)).reason == "PERMISSION_DENIED"
            assert (await refused(node, "KeepOutput", secret, **output())).reason == "PERMISSION_DENIED"
        (job,) = (await ask(node, "ListPeriodicJobs", READER)).jobs
        assert job.last_failure.owner == "ann@web1"


async def test_output_is_in_no_log_listing_history_or_metric():
    with capture_logs() as logs:
        async with running_with_http() as (_, http):
            grant = (await http.post("/v1/lock", json=DAILY | {"mode": "ONCE"})).json()
            await http.post("/v1/unlock", json={"token": grant["token"]})
            assert (await http.post("/v1/periodic-jobs/output", json=output())).json()["kept"]
            kept = (await http.get("/v1/periodic-jobs/output", params={"name": NAME})).json()["output"]
            paths = ("/v1/periodic-jobs", "/v1/runs", "/v1/history", "/v1/diagnosis", "/metrics")
            pages = [(await http.get(path)).raise_for_status().text for path in paths]
    assert (kept["key"], kept["attempt"], kept["host"], kept["text"]) == ("k", "1", "web1", TEXT)
    assert "disk full" not in f"{pages}{logs}"


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"key": ""}, "key is missing"),
        ({"attempt": 0}, "attempt is missing"),
        ({"host": "web\n1"}, "host has the control character U+000A"),
        ({"text": "é" * OUTPUT_BYTES_MAX}, "text has 8192 bytes; the limit is 4096"),
    ],
)
async def test_invalid_output_is_refused_with_its_cause(change, expected):
    async with running() as node:
        assert expected in (await refused(node, "KeepOutput", **output(**change))).message


async def test_output_cannot_take_the_memory_that_is_kept_for_runs():
    async with running(state_bytes_max=2**20) as node:
        await fail(node)
        node.replica.state.run_bytes = 2**19 - 2**12
        assert "of state_bytes_max" in (await refused(node, "KeepOutput", **output())).message
        assert (await node.call("Lock", **DAILY)).outcome == pb.GRANTED


async def test_cluster_that_is_held_at_the_previous_version_refuses_both_calls():
    async with running(max_machine_version=OUTPUTS - 1) as node:
        await fail(node)
        assert (await refused(node, "KeepOutput", **output())).reason == "OLDER_NODES"
        assert (await refused(node, "GetOutput", name=NAME)).reason == "OLDER_NODES"
