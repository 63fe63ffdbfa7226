"""Tests where a workflow service listens, and when it requires TLS and access tokens."""

import asyncio
import ssl
from pathlib import Path
from typing import Any

import httpx
import pytest
from click.testing import CliRunner
from structlog.testing import capture_logs

from lockd.cli import main
from lockd.workflows.serving.listen_settings import ListenSettings
from lockd.workflows.settings import BadSetting
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.workflows.serving.service import serving


def test_workflow_service_listens_on_loopback_without_authentication_by_default() -> None:
    place = ListenSettings.of({}, 2180)
    assert (place.grpc, place.http) == (("127.0.0.1", 2180), ("127.0.0.1", 2181))
    assert (place.tls, place.requires_tokens, place.warnings) == (None, None, ())


@pytest.mark.parametrize(
    ("listen", "certified", "url"),
    [
        ("[::1]:1", (), "http://[::1]:7/ui/"),
        ("0.0.0.0:1", (), "http://db1:7/ui/"),
        ("0.0.0.0:1", ("localhost", "10.0.0.1", "handover.example"), "https://handover.example:7/ui/"),
        ("10.0.0.1:1", ("10.0.0.1", "handover.example"), "https://10.0.0.1:7/ui/"),
        ("127.0.0.1:1", ("handover.example",), "https://127.0.0.1:7/ui/"),
    ],
)
def test_url_of_the_console_has_a_host_that_browsers_can_use(tmp_path, monkeypatch, listen, certified, url):
    monkeypatch.setattr("socket.gethostname", lambda: "db1")
    values = {"grpc_listen": listen, "allow_insecure": True}
    if certified:
        cert, key = CertificateAuthority(tmp_path).node(1, *certified)
        values |= {"tls_cert": str(cert), "tls_key": str(key)}
    assert ListenSettings.of(values, 0).console_url(7) == url


@pytest.mark.parametrize("end", ["", "/", "/ui", "/ui/"])
def test_public_url_replaces_the_listen_address_in_links(end: str) -> None:
    listen = ListenSettings.of({"public_url": f"https://locks.example/handover{end}"}, 0)
    assert listen.console_url(7) == "https://locks.example/handover/ui/"


@pytest.mark.parametrize(
    "url",
    [
        "locks.example/handover",
        "/handover",
        "ftp://locks.example",
        "https://ann:S3cret@locks.example",
        "https://locks.example/?a=b",
        "https://locks.example:99999",
        "https://[::1/",
        "https://locks.example/a\u200bb",
        f"https://locks.example/{'é' * 90}",
    ],
)
def test_invalid_public_url_is_refused_without_being_quoted(url: str) -> None:
    with pytest.raises(BadSetting, match=r"public_url (must be a URL|is too long)") as refusal:
        ListenSettings.of({"public_url": url}, 0)
    assert "S3cret" not in str(refusal.value)


def test_non_loopback_listen_address_requires_tls_and_access_tokens(tmp_path: Path) -> None:
    cert, key = CertificateAuthority(tmp_path).node(1)
    files = {"tls_cert": str(cert), "tls_key": str(key)}
    with pytest.raises(BadSetting, match="set tls_cert and tls_key"):
        ListenSettings.of({"grpc_listen": "0.0.0.0:2180"}, 2180)
    assert ListenSettings.of({"grpc_listen": "0.0.0.0:2180", **files}, 2180).requires_tokens
    assert ListenSettings.of({"http_listen": "0.0.0.0:2181", **files}, 2180).requires_tokens
    open_place = ListenSettings.of({"grpc_listen": "0.0.0.0:2180", "allow_insecure": "true"}, 2180)
    assert open_place.requires_tokens is False
    assert "anybody who reaches it" in open_place.warnings[0]
    assert ListenSettings.of({"ask_tokens": "true"}, 2180).requires_tokens
    assert ListenSettings.of({"ask_tokens": "false"}, 2180).requires_tokens is False


def test_mismatched_exposed_or_missing_tls_key_is_refused(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    (cert, _), (_, other) = authority.node(1), authority.node(2)
    with pytest.raises(BadSetting, match=f"{other} is not the key of the certificate in {cert}"):
        ListenSettings.of({"tls_cert": str(cert), "tls_key": str(other)}, 2180)
    other.chmod(0o644)
    with pytest.raises(BadSetting, match="accessible to all users"):
        ListenSettings.of({"tls_cert": str(cert), "tls_key": str(other)}, 2180)
    with pytest.raises(BadSetting, match="must be set together"):
        ListenSettings.of({"tls_cert": str(cert)}, 2180)


@pytest.mark.slow
async def test_service_logs_and_exports_the_expiry_of_its_certificate(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path / "pki")
    cert, key = authority.node(1, days=5.5)
    context = ssl.create_default_context(cafile=authority.ca)
    with capture_logs() as lines:
        async with (
            serving(tmp_path, place={"tls_cert": str(cert), "tls_key": str(key)}) as service,
            httpx.AsyncClient(verify=context, timeout=TIMEOUT_S, trust_env=False) as http,
        ):
            metrics = await http.get(f"https://127.0.0.1:{service.server.http_port}/metrics")
    assert "lockd_certificate_expiry_timestamp_seconds" in metrics.text
    assert [line["days_left"] for line in lines if "days_left" in line] == [5]


@pytest.mark.slow
async def test_service_logs_that_its_certificate_has_expired(tmp_path: Path) -> None:
    cert, key = CertificateAuthority(tmp_path / "pki").node(1, days=-1)
    with capture_logs() as lines:
        async with serving(tmp_path, place={"tls_cert": str(cert), "tls_key": str(key)}):
            await async_eventually(lambda: any("tls_cert" in line["event"] for line in lines))
    (warning,) = (line for line in lines if "tls_cert" in line["event"])
    assert warning["event"] == "the certificate has expired: replace tls_cert and tls_key"


@pytest.mark.slow
def test_a_certificate_is_replaced_while_the_service_runs(tmp_path: Path) -> None:
    old, new = CertificateAuthority(tmp_path / "old"), CertificateAuthority(tmp_path / "new")
    cert, key = old.node(1)

    def believes(authority: CertificateAuthority, port: int) -> bool:
        try:
            context = ssl.create_default_context(cafile=str(authority.ca))
            httpx.get(
                f"https://127.0.0.1:{port}/ping", verify=context, timeout=TIMEOUT_S, trust_env=False
            ).raise_for_status()
        except httpx.ConnectError:
            return False
        return True

    async def go() -> None:
        async with serving(tmp_path, place={"tls_cert": str(cert), "tls_key": str(key)}) as service:
            port = service.server.http_port
            assert await asyncio.to_thread(believes, old, port)
            for file, other in zip((cert, key), new.node(1), strict=True):
                file.write_bytes(other.read_bytes())

            async def is_new() -> Any:
                return await asyncio.to_thread(believes, new, port)

            await async_eventually(is_new)
            arguments = ["handover", "list", "--service", f"127.0.0.1:{service.server.grpc_port}"]
            found = await asyncio.to_thread(
                CliRunner().invoke, main, [*arguments, "--cacert", str(new.ca), "--timeout", str(TIMEOUT_S)]
            )
            assert (found.exit_code, found.stderr) == (0, "no matching handovers\n")
            wrong = await asyncio.to_thread(
                CliRunner().invoke, main, [*arguments, "--cacert", str(old.ca), "--timeout", "5"]
            )
            assert wrong.exit_code == 69, wrong.stderr
            assert "check cacert" in wrong.stderr

    asyncio.run(go())


@pytest.mark.parametrize("origin", ["app.example.org", "https://*.example.org", "https://example.org/app"])
def test_malformed_origin_in_the_http_origins_setting_is_refused(origin):
    with pytest.raises(BadSetting, match="http_origins must list origins"):
        ListenSettings.of({"http_origins": origin}, 5000)
