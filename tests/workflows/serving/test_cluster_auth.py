"""Tests that a service on loopback requires access tokens if its cluster does."""

from unittest.mock import AsyncMock

import pytest

from lockd.config import Auth
from lockd.serving.errors import Reason, Refused
from lockd.workflows.serving import callers
from lockd.workflows.serving.listen_settings import ListenSettings
from lockd.workflows.serving.nodes import LockdNodes
from lockd.workflows.settings import CommonSettings, LockdSettings
from tests.support.eventually import async_eventually
from tests.support.node import running
from tests.support.ports import free_port
from tests.workflows.serving.credentials import call, secret, token
from tests.workflows.serving.service import serving

AUTH = Auth(tokens=(token("service", "lock"), token("ann", "read")))


def default_callers(lockd):
    common = CommonSettings(jobs_uri="sqlite:///jobs.db", lockd=lockd)
    return callers.callers_of(ListenSettings.of({}, 2180).requires_tokens, common)


def default_service(folder, port):
    lockd = LockdSettings(endpoints=(f"127.0.0.1:{port}",))
    return serving(folder, callers=default_callers(lockd), lockd=lockd)


async def status_of(service, path="/v1/handovers", name="", verb="GET"):
    return (await call(service, verb, path, name)).status_code


@pytest.mark.slow
@pytest.mark.parametrize("own_token", ["service", "revoked", None])
async def test_service_of_a_cluster_with_tokens_requires_them(tmp_path, monkeypatch, own_token):
    if own_token:
        monkeypatch.setenv("LOCKD_TOKEN", secret(own_token))
    async with running(auth=AUTH) as node, default_service(tmp_path, node.port) as service:
        for path in ("/v1/handovers", "/v1/diagnosis", "/metrics"):
            assert await status_of(service, path) == 401
        assert await status_of(service, name="ann") == 200
        assert await status_of(service, "/v1/handovers/job/retry", "ann", "POST") == 403
        for path in ("/livez", "/readyz", "/ui/"):
            assert await status_of(service, path) == 200


@pytest.mark.slow
async def test_service_of_a_cluster_without_tokens_requires_none_even_in_an_outage(tmp_path, monkeypatch):
    monkeypatch.setenv("LOCKD_TOKEN", secret("foreign"))
    async with running() as node, default_service(tmp_path, node.port) as service:
        assert await status_of(service) == 200
        assert await status_of(service, "/v1/handovers/job/retry", "ann", "POST") == 404
        outage = AsyncMock(side_effect=Refused(Reason.OUTAGE, "no answer"))
        monkeypatch.setattr(LockdNodes, "requires_tokens", outage)
        assert await status_of(service) == 200


@pytest.mark.slow
async def test_service_notices_that_its_cluster_has_got_tokens(tmp_path, monkeypatch):
    monkeypatch.setattr(callers, "ASK_INTERVAL_S", 0.01)
    answer = AsyncMock(return_value=False)
    monkeypatch.setattr(LockdNodes, "requires_tokens", answer)
    async with default_service(tmp_path, free_port()) as service:
        assert await status_of(service) == 200
        answer.return_value = True

        async def is_refused():
            return await status_of(service) == 401

        await async_eventually(is_refused)


@pytest.mark.slow
@pytest.mark.parametrize("has_token", [True, False])
@pytest.mark.parametrize(("requires_tokens", "expected"), [(True, 401), (False, 200)])
async def test_service_admits_nobody_until_lockd_has_answered(
    tmp_path, monkeypatch, has_token, requires_tokens, expected
):
    if has_token:
        monkeypatch.setenv("LOCKD_TOKEN", secret("service"))
    async with default_service(tmp_path, free_port()) as service:
        assert await status_of(service) == 503
        assert await status_of(service, "/v1/handovers/job/retry", verb="POST") == 503
        monkeypatch.setattr(LockdNodes, "requires_tokens", AsyncMock(return_value=requires_tokens))
        assert await status_of(service) == expected


@pytest.mark.slow
async def test_service_is_alive_at_once_but_ready_only_when_lockd_has_answered(tmp_path, monkeypatch):
    monkeypatch.setattr(callers, "FIRST_ASK_INTERVAL_S", 0.01)
    async with default_service(tmp_path, free_port()) as service:
        assert await status_of(service, "/livez") == 200
        assert await status_of(service, "/readyz") == 503
        monkeypatch.setattr(LockdNodes, "requires_tokens", AsyncMock(return_value=False))

        async def is_ready():
            return await status_of(service, "/readyz") == 200

        await async_eventually(is_ready)


async def test_callers_token_is_not_passed_to_a_remote_node_in_clear_text(monkeypatch):
    monkeypatch.setattr(LockdNodes, "requires_tokens", AsyncMock(return_value=True))
    monkeypatch.setattr(LockdNodes, "_ask", AsyncMock(side_effect=AssertionError("the token was sent")))
    auth = default_callers(LockdSettings(endpoints=("db1.example:2080",)))
    with pytest.raises(Refused, match="in clear text: set lockd_cacert"):
        await auth.identity([f"Bearer {secret('ann')}"], None)
    await auth.close()
