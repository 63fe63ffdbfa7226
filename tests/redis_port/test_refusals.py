"""Tests that a refused command reaches the node's log, its metrics and `lockd doctor`."""

import pytest
from structlog.testing import capture_logs

from lockd.access.redis_refusals import Cause
from lockd.config import RedisSettings
from lockd.redis_port import own_scripts
from tests.redis_port.lock_scripts import RELEASES
from tests.redis_port.raw_client import connected
from tests.support.metrics import metrics
from tests.support.node import running_with_http

STRICT = RedisSettings(allow_unchecked_writes=False)


def refusals(lines):
    return [line for line in lines if line["event"] == "Redis command refused"]


async def findings(http):
    found = (await http.get("/v1/diagnosis")).json().get("findings", [])
    return [each for each in found if each["about"] == "redis"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (("INCR", "k"), Cause.UNSUPPORTED),
        (("SET", "k", "v"), Cause.UNSUPPORTED),
        (("EVAL", "return 1", 0), Cause.UNKNOWN_SCRIPT),
        (("DEL", "k"), Cause.UNCHECKED_WRITE),
        (("SET", "k", "v", "NX", "EX", 86_401), Cause.LONG_TTL),
        (("SETNX", "", "v"), Cause.INVALID),
    ],
    ids=str,
)
async def test_refused_command_is_logged_once_and_counted_each_time(command, cause):
    async with running_with_http(redis=STRICT) as (daemon, http), connected(daemon.redis_port) as redis:
        assert (await metrics(http)).value("lockd_redis_refusals_total", cause=cause.name.lower()) == 0
        await redis("CLIENT", "SETNAME", "shop")
        with capture_logs() as lines:
            (error,) = {await redis(*command) for _ in range(3)}
        (line,) = refusals(lines)
        assert (line["command"], line["client"], line["client_name"]) == (command[0], "127.0.0.1", "shop")
        assert (f"-REFUSED {line['detail']}", line["remedy"]) == (error, cause.remedy)
        assert (await metrics(http)).value("lockd_redis_refusals_total", cause=cause.name.lower()) == 3
        (finding,) = await findings(http)
        assert finding["what"] == f"node 1 refused 3 Redis commands in the last 5 minutes, because {cause.problem}"


async def test_what_clients_try_when_they_connect_is_not_reported():
    async with running_with_http(redis=STRICT) as (daemon, http), connected(daemon.redis_port) as redis:
        with capture_logs() as lines:
            for command in ("CLIENT", "MAINT_NOTIFICATIONS", "ON"), ("COMMAND", "DOCS"), ("CONFIG", "GET", "timeout"):
                assert (await redis(*command)).startswith("-ERR ")
            assert (await redis("EVALSHA", "0" * 40, 1, "k", "v")).startswith("-NOSCRIPT ")
            assert await redis("EVAL", RELEASES[1], 1, "k", "v") == 0
        assert (refusals(lines), await findings(http)) == ([], [])


async def test_digest_whose_text_never_arrives_is_reported(monkeypatch):
    async with running_with_http(redis=STRICT) as (daemon, http), connected(daemon.redis_port) as redis:
        for now, count in (0, 0), (own_scripts.RESEND_S + 1, 1):
            monkeypatch.setattr(own_scripts, "monotonic", lambda now=now: now)
            await redis("EVALSHA", "0" * 40, 1, "k", "v")
            assert len(await findings(http)) == count
