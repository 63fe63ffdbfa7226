"""Checks what the audit log says about a caller who is denied."""

import pytest
from structlog.testing import capture_logs

from tests.server.credentials import AUTH, CI, ask, bearer
from tests.support.node import Refusal, running, running_with_http

CALLERS = pytest.mark.parametrize(("secret", "identity"), [(CI, "ci"), ("x" * 40, "")], ids=["known", "unknown"])


def denied(lines):
    return [line["identity"] for line in lines if line["event"] == "access denied"]


@CALLERS
async def test_denied_grpc_call_is_logged_with_the_callers_identity(secret, identity):
    async with running(auth=AUTH) as node:
        with capture_logs() as lines, pytest.raises(Refusal):
            await ask(node, secret, "Lock", name="db/main")
    assert denied(lines) == [identity]


@CALLERS
async def test_denied_http_request_is_logged_with_the_callers_identity(secret, identity):
    async with running_with_http(auth=AUTH) as (_, http):
        with capture_logs() as lines:
            await http.get("/v1/tokens", headers=dict(bearer(secret)))
    assert denied(lines) == [identity]
