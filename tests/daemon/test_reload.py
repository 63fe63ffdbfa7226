"""Tests which changed certificates a running node accepts, and when it keeps the old ones."""

from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from lockd.config import Auth, Config, DeclaredToken, Flags, load
from lockd.config.values import Tls
from lockd.daemon.reload import Reloader, needs_restart
from lockd.pki.checks import CertificateError
from lockd.pki.files import Material
from tests.support.certificates import CertificateAuthority


@pytest.fixture
def config(tmp_path: Path) -> Config:
    authority = CertificateAuthority(tmp_path)
    cert, key = authority.node(1)
    alone = load(Flags(persistence="memory"), {})
    return replace(alone, tls=Tls(ca=authority.ca, cert=cert, key=key))


def test_reload_keeps_old_certificates_if_new_ones_are_unusable(config: Config, tmp_path: Path) -> None:
    """Whichever check fails, the node keeps its certificates, logs the reason once, and accepts the next valid ones."""
    taken: list[Material] = []
    refuses = True

    def take(material: Material) -> None:
        if refuses:
            raise CertificateError("tls", "they cannot be used")
        taken.append(material)

    renewal = Reloader(config, take, lambda auth: None)
    before = renewal.material
    CertificateAuthority(tmp_path / "new").node(1)
    for name in ("ca.crt", "node-1.crt", "node-1.key"):
        (tmp_path / name).write_bytes((tmp_path / "new" / name).read_bytes())
    with capture_logs() as said:
        for _ in range(3):
            renewal.poll()
    assert [(line["event"], line["reason"]) for line in said] == [
        ("certificates were not reloaded", "tls: they cannot be used")
    ]
    assert renewal.material == before
    refuses = False
    renewal.poll()
    assert taken == [renewal.material]
    assert taken != [before]


def said(renewal: Reloader) -> list[str]:
    with capture_logs() as lines:
        renewal.poll()
    return [line["event"] for line in lines]


def test_expiring_certificate_is_logged_once_a_day(config: Config, tmp_path: Path) -> None:
    """The reminder includes the command that renews the certificate."""
    authority = CertificateAuthority(tmp_path)
    authority.node(1, days=39.5)
    config, now = replace(config, source="/etc/lockd/cluster.yml"), datetime.now(UTC)
    renewal = Reloader(config, lambda material: None, lambda auth: None, lambda: now)
    expires = renewal.expires()
    assert expires is not None
    assert abs(expires - now - timedelta(days=39.5)) < timedelta(minutes=10)
    reminded = []
    for hour in range(0, 14 * 24, 6):
        now = datetime.now(UTC) + timedelta(hours=hour)
        reminded += [(hour // 24, each) for each in said(renewal)]
    assert [day for day, _ in reminded] == [10, 11, 12, 13]
    assert "node-1.crt expires on " in reminded[0][1]
    assert reminded[0][1].endswith(" lockd certs node --cluster /etc/lockd/cluster.yml --id 1 --renew")
    authority.node(1, days=300)
    now += timedelta(days=2)
    assert "certificates renewed" in said(renewal)
    now += timedelta(days=2)
    assert said(renewal) == []


def test_node_without_tls_reports_no_certificate_expiry(config: Config) -> None:
    now = datetime.now(UTC)
    renewal = Reloader(replace(config, tls=None), lambda material: None, lambda auth: None, lambda: now)
    now += timedelta(days=5)
    assert (renewal.expires(), said(renewal)) == (None, [])


def test_every_setting_is_either_reloadable_or_reported_as_needing_a_restart(config: Config) -> None:
    changed: Any = object()
    names = {field.name for field in fields(Config)} - {"me", "nodes", "tls"}
    reported = {name for name in names if needs_restart(config, replace(config, **{name: changed})) == [name]}
    assert names - reported == {"http_origins", "warnings", "source", "http_is_default", "slow_leader_steps_aside"}
    assert needs_restart(config, replace(config, me=replace(config.me, port=1))) == ["me"]
    assert needs_restart(config, replace(config, me=replace(config.me, priority=1))) == []


def test_config_reload_revokes_an_access_token_even_if_another_change_needs_a_restart(config: Config) -> None:
    declared: list[Auth] = []
    token = DeclaredToken(name="leaked", role="admin", sha256=bytes(32))
    renewal = Reloader(replace(config, auth=Auth(tokens=(token,))), lambda material: None, declared.append)
    with capture_logs() as lines:
        renewal.reload(replace(config, tls=None, auth=Auth()))
    assert lines[0]["fields"] == ["tls"]
    assert declared == [Auth()]
    assert renewal.material is not None
