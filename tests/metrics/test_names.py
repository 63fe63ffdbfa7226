"""Tests that the lock name labels of metrics stay few, and reveal no names that the caller may not see."""

import asyncio
import hashlib

import pytest

from lockd.config import Auth, DeclaredToken
from lockd.metrics.labels import CHARACTERS_MAX, OTHER, NameTemplates, fixed_prefix, template
from tests.support.metrics import metrics, until
from tests.support.node import running_with_http

ADMIN, CI = "a" * 40, "b" * 40
TOKENS = (
    DeclaredToken(name="admin", role="admin", sha256=hashlib.sha256(ADMIN.encode()).digest()),
    DeclaredToken(name="ci", role="read", prefixes=("ci/", "team7/"), sha256=hashlib.sha256(CI.encode()).digest()),
)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("nightly-report", "nightly-report"),
        ("job/17", "job/*"),
        ("job/2026-12-18/part-003", "job/*-*-*/part-*"),
        ("order/6f9619ff-8b86-d011-b42d-00cf4fc964ff/pay", "order/*/pay"),
        ("blob/9e107d9d372bb6826bd81d3542a419d6", "blob/*"),
        ("feedface", "feedface"),
        ("db1.example", "db*.example"),
        ("ä" * 200, "ä" * (CHARACTERS_MAX - 1) + "*"),
    ],
)
def test_metric_label_replaces_numbers_and_ids_in_a_lock_name_with_a_wildcard(name: str, expected: str):
    assert template(name) == expected
    assert name.startswith(fixed_prefix(expected))


def test_lock_names_beyond_the_metric_cardinality_limit_are_labelled_other():
    templates = NameTemplates(2)
    assert [templates.for_name(name) for name in ("a", "b1", "c", "b2", "a", "d")] == [
        "a",
        "b*",
        OTHER,
        "b*",
        "a",
        OTHER,
    ]


@pytest.mark.slow
async def test_wait_and_hold_time_metrics_are_labelled_by_lock_name_pattern():
    async with running_with_http() as (_, http):
        tokens = {}
        for name in ("job/1", "job/2", "other"):
            tokens[name] = (await http.post("/v1/lock", json={"name": name})).json()["token"]
        waits = asyncio.ensure_future(http.post("/v1/lock", json={"name": "job/2", "waitMs": 60_000}))
        await until(http, "lockd_waiters", 1)
        for token in tokens.values():
            await http.post("/v1/unlock", json={"token": token})
        waited_ms = int((await waits).json()["waitedMs"])
        found = await metrics(http)
        assert found.by("lockd_lock_wait_seconds_count", "name") == {"job/*": 3, "other": 1}
        assert found.by("lockd_lock_hold_seconds_count", "name") == {"job/*": 2, "other": 1}
        assert found.value("lockd_lock_wait_seconds_sum", name="job/*") == waited_ms / 1000


@pytest.mark.slow
async def test_restricted_token_sees_only_metrics_of_names_within_its_prefixes():
    async with running_with_http(auth=Auth(tokens=TOKENS)) as (_, http):
        admin, ci = ({"Authorization": f"Bearer {secret}"} for secret in (ADMIN, CI))
        for name in ("ci/build-1", "ci/build-2", "secret/plan", "ci", "team7/a", "team8/a"):
            assert (await http.post("/v1/lock", json={"name": name}, headers=admin)).json()["acquired"]
        counts = (await metrics(http, admin)).by("lockd_lock_wait_seconds_count", "name")
        assert counts == {"ci/build-*": 2, "secret/plan": 1, "ci": 1, "team*/a": 2}
        counts = (await metrics(http, ci)).by("lockd_lock_wait_seconds_count", "name")
        assert counts == {"ci/build-*": 2}
        text = (await http.get("/metrics", headers=ci)).text
        assert "lockd_ready 1.0" in text
        assert "lockd_locks_held" not in text
        assert "lockd_calls_total" not in text
        assert "secret" not in text
        assert "team" not in text
