"""The handover service reaches an event service that has TLS and tokens, and shows its token to no other server."""

import asyncio
import re
from pathlib import Path

import pytest

from lockd.config import Auth
from lockd.workflows.credentials import ServiceCredentials
from lockd.workflows.handover.ensembl_services import Service, call
from lockd.workflows.serving.callers import TokenAuth
from lockd.workflows.settings import LockdSettings
from lockd.workflows.steps import Failed
from tests.support.certificates import CertificateAuthority
from tests.support.node import running_with_http
from tests.workflows.serving.credentials import secret, token
from tests.workflows.serving.service import serving

CHALLENGE = 'Bearer realm="lockd"'


@pytest.fixture
def token_file(tmp_path: Path) -> str:
    path = tmp_path / "service.token"
    path.touch(mode=0o600)
    path.write_text(secret("service"))
    return str(path)


@pytest.mark.slow
def test_handover_calls_remote_services_with_the_configured_ca_and_access_token(
    tmp_path: Path, token_file: str
) -> None:
    authority = CertificateAuthority(tmp_path / "pki")
    place = dict(zip(("tls_cert", "tls_key"), authority.node(1), strict=True))
    ca = str(authority.ca)

    def status(url: str, credentials: ServiceCredentials) -> str:
        try:
            return str(call(Service("it", url, credentials, takes_token=True), "GET", url)["identity"])
        except Failed as error:
            return str(error)

    async def go() -> None:
        async with running_with_http(auth=Auth(tokens=(token("service", "lock"),))) as (node, _):
            callers = TokenAuth(LockdSettings(endpoints=(f"127.0.0.1:{node.port}",)))
            async with serving(tmp_path, callers=callers, place=place) as service:
                url = f"https://127.0.0.1:{service.server.http_port}/v1/status"
                for credentials, expected in (
                    (ServiceCredentials(lockd=LockdSettings(cacert=ca, token_file=token_file)), "service"),
                    (ServiceCredentials(cacert=ca, token_file=token_file), "service"),
                    (ServiceCredentials(cacert=ca), "it at .* answered 401: .*"),
                    (ServiceCredentials(token_file=token_file), "the certificate .* set services_cacert"),
                ):
                    assert re.fullmatch(expected, await asyncio.to_thread(status, url, credentials))

    asyncio.run(go())


def test_access_token_is_sent_only_to_lockd_services_and_not_over_remote_plain_http(token_file: str) -> None:
    credentials = ServiceCredentials(lockd=LockdSettings(token_file=token_file))
    assert credentials.authorization("https://events.example/", CHALLENGE) == f"Bearer {secret('service')}"
    assert credentials.authorization("https://events.example/", 'Basic realm="other"') is None
    with pytest.raises(Failed, match="use https://"):
        credentials.authorization("http://events.example/", CHALLENGE)
