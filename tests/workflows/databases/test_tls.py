"""Tests that both the driver and the command-line client verify the certificate of a MariaDB server."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lockd.workflows.databases import Address, copy, finalize, replace, tables
from lockd.workflows.databases.mysql.tools import run
from lockd.workflows.steps import TryAgain
from tests.support import databases
from tests.support.certificates import CertificateAuthority
from tests.support.ports import free_port
from tests.workflows.databases.rich import create, described

pytestmark = pytest.mark.external


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    return CertificateAuthority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def port(authority: CertificateAuthority) -> Iterator[int]:
    """Yields the port of a server whose certificate is valid only for 127.0.0.1."""
    port = free_port()
    cert, key = authority.node(1, "127.0.0.1")
    with databases.mariadb(port, f"--ssl-ca={authority.ca}", f"--ssl-cert={cert}", f"--ssl-key={key}"):
        yield port


def test_a_database_is_copied_over_tls(authority: CertificateAuthority, port: int) -> None:
    source = create(Address.of(f"mysql://root@127.0.0.1:{port}/source?ssl_ca={authority.ca}"))
    target = source.with_name("target")
    copy(source, target, "token")
    replace(target, "token")
    finalize(target, "token")
    assert described(target) == described(source)


@pytest.mark.parametrize("act", [tables, lambda address: run(address, b"SELECT 1")])
def test_an_untrusted_server_never_gets_the_password(
    authority: CertificateAuthority, port: int, tmp_path: Path, act: object
) -> None:
    """This includes a server whose certificate is from the right CA but for another host."""
    assert callable(act)
    of_another = CertificateAuthority(tmp_path).ca
    for place, ca in (("127.0.0.1", of_another), ("localhost", authority.ca)):
        with pytest.raises(TryAgain, match=r"(?i)certificate|hostname"):
            act(Address.of(f"mysql://root@{place}:{port}/guarded?ssl_ca={ca}"))
