"""Runs a temporary Galera cluster on loopback. Debian installs Galera together with MariaDB."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from lockd.workflows.databases import Address
from tests.support import databases
from tests.support.ports import free_port

_OPTIONS = (
    "--binlog-format=ROW",
    "--innodb-log-file-size=16M",
    "--wsrep-on=ON",
    "--wsrep-provider=/usr/lib/galera/libgalera_smm.so",
    "--wsrep-sync-wait=15",  # A query sees everything that was replicated before it.
)


def one_member() -> AbstractContextManager[Address]:
    """Yields the address of the only member of a new cluster, on which root has no password."""
    return _member(f"127.0.0.1:{free_port()}", joins="")


@contextmanager
def two_members() -> Iterator[tuple[Address, Address]]:
    """Yields the addresses of both members of a new cluster, on which root has no password."""
    founder = f"127.0.0.1:{free_port()}"
    with _member(founder, joins="") as first, _member(f"127.0.0.1:{free_port()}", joins=founder) as second:
        yield first, second


@contextmanager
def _member(address: str, joins: str) -> Iterator[Address]:
    provider_options = (
        f"gmcast.listen_addr=tcp://{address}",
        f"ist.recv_addr=127.0.0.1:{free_port()}",
        "gcache.size=16M",
        "evs.suspect_timeout=PT2M",  # A stall of the machine must not split the cluster.
        "evs.inactive_timeout=PT4M",
    )
    options = (
        f"--wsrep-node-address={address}",
        f"--wsrep-sst-receive-address=127.0.0.1:{free_port()}",
        f"--wsrep-cluster-address=gcomm://{joins}",
        f"--wsrep-provider-options={';'.join(provider_options)}",
    )
    port = free_port()
    with databases.mariadb(port, *_OPTIONS, *options, is_unprivileged=True):  # Galera's rsync fails under root.
        yield Address.of_location(f"mysql://root@127.0.0.1:{port}/")
