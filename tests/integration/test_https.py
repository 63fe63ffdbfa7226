"""Tests that `client_certificates: required` applies to a node's HTTP port."""

import ssl
from pathlib import Path

import httpx
import pytest

from tests.support.certificates import CertificateAuthority
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

pytestmark = pytest.mark.slow


def test_http_port_serves_only_clients_with_a_trusted_certificate(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_port()}"
    with running(tmp_path, 1, tls="required", options=["--http", address]) as cluster:
        authority = cluster.secured.authority
        headers = {"authorization": f"Bearer {cluster.secured.secret('admin')}"}

        def get_status(issuer: CertificateAuthority | None) -> httpx.Response:
            context = ssl.create_default_context(cafile=authority.ca)
            if issuer:
                context.load_cert_chain(*issuer.client("ann"))
            url = f"https://{address}/v1/status"
            return httpx.get(url, headers=headers, verify=context, timeout=TIMEOUT_S, trust_env=False)

        assert get_status(authority).status_code == 200
        for issuer in (None, CertificateAuthority(tmp_path / "other", "other")):
            with pytest.raises((httpx.NetworkError, httpx.RemoteProtocolError)):
                get_status(issuer)
