"""A node warns of the client certificates that it sees, for as long as they are in use and due for renewal."""

import socket
import ssl
from pathlib import Path

import httpx
import pytest

from lockd.access.expiring_clients import DAY_S, ExpiringClient, ExpiringClients
from lockd.pki.names import CLIENT
from lockd.serving.identity import Certificate
from lockd_client import LockdClient
from tests.suites.faults.cluster import FullCluster
from tests.support.eventually import TIMEOUT_S


def certificate(days: float, host: str = "a", lifetime: float = 365) -> Certificate:
    return Certificate("jobs", frozenset({f"{CLIENT}jobs"}), (days - lifetime) * DAY_S, days * DAY_S, host)


def test_renewal_ends_the_warning_only_for_its_own_host() -> None:
    clients = ExpiringClients(lambda: 0)
    for each in certificate(5, "a"), certificate(5, "b"), certificate(365, "a"):
        clients.note(each)
    assert [each.certificate.host for each in clients.current()] == ["b"]


@pytest.mark.parametrize(("has_moved", "days"), [(False, 28), (True, 1)])
def test_unused_certificate_is_forgotten(has_moved: bool, days: int) -> None:
    now = 0
    clients = ExpiringClients(lambda: now)
    clients.note(certificate(20))
    if has_moved:
        clients.note(certificate(365, "b"))
    now = days * DAY_S
    assert clients.current()
    now += DAY_S
    assert not clients.current()


@pytest.mark.parametrize(("hours", "is_due"), [(17, False), (19, True)])
def test_short_lived_certificate_of_another_ca_is_due_in_its_last_quarter(hours: int, is_due: bool) -> None:
    clients = ExpiringClients(lambda: hours * 3600)
    clients.note(Certificate("jobs", expires=DAY_S))
    assert bool(clients.current()) == is_due


@pytest.mark.parametrize(
    ("lifetime", "days", "is_due"),
    [
        (365, 31, False),
        (365, 29, True),
        (30, 8, False),
        (30, 7.2, True),
        (7, 7, False),
        (1, 0.3, False),
        (1, 0.2, True),
    ],
)
def test_notice_is_a_quarter_of_the_lifetime_and_at_most_30_days(lifetime: int, days: float, is_due: bool) -> None:
    clients = ExpiringClients(lambda: 0)
    clients.note(certificate(days, lifetime=lifetime))
    assert bool(clients.current()) == is_due


def test_advice_is_the_same_for_every_ca_and_includes_a_restart() -> None:
    with_urn = ExpiringClient(certificate(5))
    without_urn = ExpiringClient(Certificate("jobs", expires=5 * DAY_S, host="a"))
    assert with_urn.message == without_urn.message
    assert "restart the programs" in with_urn.message


def test_renewal_is_advised_only_if_the_ca_outlasts_the_certificate() -> None:
    clients = ExpiringClients(lambda: 0)
    clients.ca_expires = 20 * DAY_S
    for each in certificate(20, "a"), certificate(5, "b"):
        clients.note(each)
    assert [each.certificate.host for each in clients.current()] == ["b"]


@pytest.mark.slow
def test_certificates_are_noticed_on_every_port_and_a_restricted_caller_sees_only_its_own(tmp_path: Path) -> None:
    with FullCluster(tmp_path, 1, tls="required") as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        secured = cluster.secured
        contexts = {name: ssl.create_default_context(cafile=secured.authority.ca) for name in ("grpc", "http", "redis")}
        for name, context in contexts.items():
            context.load_cert_chain(*secured.authority.expiring_client(name))
        plain = socket.create_connection(("127.0.0.1", cluster.redis_ports[1]), TIMEOUT_S)
        with contexts["redis"].wrap_socket(plain, server_hostname="127.0.0.1") as redis:
            redis.sendall(f"AUTH {secured.secret('ci')}\r\n".encode())
            assert redis.recv(100) == b"+OK\r\n"
        with LockdClient(cluster.nodes[1].endpoint, timeout=TIMEOUT_S, **secured.credentials("ci", "grpc")) as client:
            (warning,) = client.status().warnings
        assert "`lockd certs client grpc --cluster cluster.yml --renew`" in warning.message
        with httpx.Client(verify=contexts["http"], trust_env=False, timeout=TIMEOUT_S) as http:
            headers = {"Authorization": f"Bearer {secured.secret('dashboard')}"}
            metrics = http.get(f"https://127.0.0.1:{cluster.http_ports[1]}/metrics", headers=headers).text
        for name in contexts:
            assert f'{{address="127.0.0.1",client="{name}"}}' in metrics
            cluster.wait_for_log(1, f"the certificate of the client {name} at 127.0.0.1")
