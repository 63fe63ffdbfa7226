"""Tests that a node stores no new name or key with a password, and never repeats that password."""

from typing import Any

import pytest
from structlog.testing import capture_logs

from lockd.access import passwords
from lockd.access.authorization import _check_covers
from lockd.config import RedisSettings
from lockd.machine.commands import Role
from lockd.passwords import Form, find_password, mask_text
from lockd.serving.errors import Refused
from lockd.serving.identity import Grant
from lockd_client.proto import lockapi_pb2
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto.lockd_pb2_grpc import RegistryServiceStub
from tests.redis_port.raw_client import connected
from tests.support.node import Refusal, running, running_with_http

URL = "postgresql://app:S3CRET@db.invalid/shop"


@pytest.mark.parametrize(
    "name",
    [
        URL,
        f"migrate/{URL}",
        f"a/http://web/b {URL}",
        f"https://web:8443|{URL}",
        f"{URL}?password=S3CRET",
        "mysql://app:1234@db/shop",
        "mysql://app:***S3CRET@db/shop",
        "mysql://o'neil:S3|C/R ET@db/shop",
    ],
)
def test_password_is_found_wherever_its_url_begins(name):
    assert find_password(name) is Form.LOGIN


@pytest.mark.parametrize(
    "name",
    [
        "mysql://db:3306/shop?password=S3CRET",
        "mysql://app@db:3306/shop?ssl=1&sslpassword=S3@CRET",
        "jdbc:sqlserver://db:1433;password=S3@CRET",
        "Server=db;Pwd=S3CRET",
        "Password=S3CRET;Server=db",
        "migrate/Password=S3CRET;User ID=app",
        "password='S3 CRET' host=db",
        "host=db password=S3CRET",
        "migrate/password=S3CRET host=db",
        "host='my db' password='S3 CRET'",
    ],
)
def test_password_is_found_in_a_query_or_a_connection_string(name):
    assert find_password(name) is Form.FIELD
    assert "CRET" not in mask_text(name)


@pytest.mark.parametrize(
    ("name", "advice", "followed"),
    [
        ("sync:https://web:ann@example.org", "put a / after the URL's host", "sync:https://web/:ann@example.org"),
        ("build;pwd=/srv/app", "give the field another name", "build;dir=/srv/app"),
        ("https://example.org/j/1?pwd=x", "give the field another name", "https://example.org/j/1?code=x"),
        ("host=db password=S3CRET", "Leave out the field", "host=db"),
    ],
)
async def test_advice_of_a_refusal_fits_the_form_of_the_password(name, advice, followed):
    async with running() as node:
        with pytest.raises(Refusal, match=advice) as refused:
            await node.lock(name)
        assert mask_text(refused.value.message) == refused.value.message  # The command line masks what it prints.
        assert (await node.lock(followed)).acquired


@pytest.mark.parametrize(
    "name",
    [
        "mysql://app@db:3306/shop",
        "cron/mysql://db:3306/shop@2027-01-08T04:00",
        "fetch/https://web:8443/@ann/posts?page=2",
        "build/ssh://git@host:org/repo@v1",
        "user:17:ann@example.org",
        "user:17:ann@example.org/cart",
        "reset-password/ann;step=2",
        "reset-password=ann step=2",
        "users/password=expired",
        "reset password=true",
        "update password = 1",
        "has_password=1 host=db",
        "host=db password=xxx dbname=shop",
        "host=db password=***",
        "host=db password=''",
        "Password=;Server=db",
        "migrate/postgresql://app:***@db/shop",
        "migrate/postgresql://app:xxxxx@db/shop",
        "mysql://db/shop?password=***&ssl=1",
        "mysql://app@db:3306/shop/ann@example.org/cart",
        "sync:https://web:8443:ann@example.org",
        "sync|https://web:8443|ann@example.org",
        'sync/{"site":"https://web","user":"ann@example.org"}',
        "sync/{'site': 'https://web', 'user': 'ann@example.org'}",
        "sync:https://web/:ann@example.org",
    ],
)
def test_name_that_only_resembles_a_login_is_accepted(name):
    assert find_password(name) is None


async def test_grpc_calls_that_would_store_a_password_are_refused():
    async with running() as node:
        token = (await node.lock("plain")).token
        calls: list[tuple[str, str, dict[str, Any]]] = [
            ("name", "Lock", {"name": URL}),
            ("wants[1].name", "Lock", {"wants": [pb.Want(name="a"), pb.Want(name=URL)]}),
            ("key", "Lock", {"name": "a", "mode": pb.ONCE, "key": URL}),
            ("name", "Convert", {"token": token, "wants": [pb.Want(name=URL)]}),
            ("name", "SetSize", {"name": URL, "size": 2}),
        ]
        for field, method, fields in calls:
            with pytest.raises(Refusal) as refused:
                await node.call(method, **fields)
            assert refused.value.message.startswith(f"{field} contains a password")
            assert "S3CRET" not in refused.value.message
        with pytest.raises(Exception, match="name contains a password"):
            await node.lockapi.Lock(lockapi_pb2.LockName(name=URL))
        assert list(node.replica.state.holds) == [token]


async def test_registry_refuses_a_name_with_a_password():
    async with running() as node:
        with pytest.raises(Exception, match="name contains a password"):
            await RegistryServiceStub(node.channel).Register(pb.RegisterRequest(kind=pb.CLIENT, name=URL))


async def test_http_lock_with_a_password_is_refused_without_repeating_it():
    async with running_with_http() as (_, http):
        with capture_logs() as logs:
            response = await http.post("/v1/lock", json={"name": URL})
    assert response.status_code == 400
    assert "name contains a password" in response.text
    assert "S3CRET" not in f"{response.text} {logs}"


async def test_redis_lock_with_a_password_is_refused_without_repeating_it():
    async with running(redis=RedisSettings()) as node, connected(node.daemon.redis_port) as redis:
        reply = str(await redis("SET", URL, "value", "NX", "PX", "30000"))
    assert "contains a password" in reply
    assert "S3CRET" not in reply


async def test_redis_client_that_polls_an_older_hold_learns_that_its_name_is_refused(monkeypatch):
    async with running(redis=RedisSettings()) as node, connected(node.daemon.redis_port) as redis:
        with monkeypatch.context() as older_release:
            older_release.setattr(passwords, "find_password", lambda _text: None)
            await node.lock(URL)
        assert "contains a password" in str(await redis("SET", URL, "value", "NX", "PX", "30000"))


async def test_what_an_older_release_accepted_can_be_retried_renewed_shrunk_and_released(monkeypatch):
    wants = [pb.Want(name=URL), pb.Want(name="a")]
    async with running() as node:
        request = pb.RequestId(id=b"first", not_after_ms=node.admission.clock_ms + 240_000)
        with monkeypatch.context() as older_release:
            older_release.setattr(passwords, "find_password", lambda _text: None)
            token = (await node.lock(wants=wants, ttl_ms=120_000, request=request)).token
            await node.call("SetSize", name=f"{URL}/slots", size=2)

        assert (await node.lock(wants=wants, ttl_ms=120_000, request=request)).token == token
        assert (await node.call("Renew", token=token, ttl_ms=120_000)).outcome == pb.RENEWED
        token = (await node.call("Convert", token=token, wants=wants[:1])).token
        assert (await node.unlock(name=URL, token=token)).released
        await node.call("SetSize", name=f"{URL}/slots", size=0)
        assert not node.replica.state.sizes


def test_denial_which_is_logged_does_not_repeat_a_password():
    with pytest.raises(Refused, match=r"^the name is outside the prefixes of ann"):
        _check_covers(Grant("ann", Role.LOCK, ("ann/",)), URL, repr(URL))
