"""Tests quotas over HTTP and in the metrics."""

import pytest

from tests.support.metrics import metrics
from tests.support.node import running_with_http

pytestmark = pytest.mark.slow

WHOSE = {"prefix": "ci/", "identity": "", "counted": "holds"}


async def test_http_api_can_set_a_quota_report_its_usage_and_remove_it():
    async with running_with_http() as (_, http):
        assert "lockd_quota_used" not in (await http.get("/metrics")).text
        answer = await http.post("/v1/quotas", json={"prefix": "ci/", "holds": 1})
        assert answer.json()["quota"] == {"prefix": "ci/", "identity": "", "holds": {"most": 1, "used": 0}}
        assert (await http.post("/v1/lock", json={"name": "ci/a"})).json()["acquired"]
        refused = await http.post("/v1/lock", json={"name": "ci/b"})
        assert (refused.status_code, refused.json()["reason"]) == (429, "QUOTA_REACHED")
        found = await metrics(http)
        assert found.value("lockd_quota_used", **WHOSE) == found.value("lockd_quota_max", **WHOSE) == 1
        (quota,) = (await http.get("/v1/quotas")).json()["quotas"]
        assert quota["holds"] == {"most": 1, "used": 1}
        assert (await http.delete("/v1/quotas", params={"prefix": "ci/"})).json()["removed"]
        assert (await http.get("/v1/quotas")).json()["quotas"] == []


async def test_highest_limit_removes_that_limit_and_keeps_the_others():
    async with running_with_http() as (_, http):
        await http.post("/v1/quotas", json={"prefix": "ci/", "holds": 0, "waiters": 7})
        answer = await http.post("/v1/quotas", json={"prefix": "ci/", "holds": 2**32 - 1})
        assert answer.json()["quota"] == {"prefix": "ci/", "identity": "", "waiters": {"most": 7, "used": 0}}
        text = (await http.get("/metrics")).text
        assert 'counted="waiters"' in text
        assert 'counted="holds"' not in text
        assert (await http.post("/v1/lock", json={"name": "ci/a"})).json()["acquired"]
