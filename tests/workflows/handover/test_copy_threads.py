"""Tests that the setting copy_threads limits every checksum of a handover."""

from dataclasses import replace

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql import checksums
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.jobs import State
from tests.support import databases
from tests.support.ports import free_port
from tests.support.proxy import Proxy
from tests.workflows.handover import samples
from tests.workflows.handover.stepwise import work

pytestmark = pytest.mark.parametrize("service", [{"copy_threads": "1"}], indirect=True)


@pytest.fixture
def threads(monkeypatch):
    """Returns a list that receives the number of threads that each checksum may use."""
    used = []

    def record(database, read, tables, count, *arguments, **options):
        if tables:
            used.append(count)
        return in_parallel(database, read, tables, count, *arguments, **options)

    monkeypatch.setattr(checksums, "in_parallel", record)
    return used


def test_checksums_of_a_copy_and_its_dispatch_obey_copy_threads(service, mariadb, new_name, threads):
    port = free_port()
    with databases.mariadb(port):
        web = Address.of_location(f"mysql://root@127.0.0.1:{port}/")
        service.settings = replace(service.settings, dispatch={"core": web})
        service.submit(samples.make(mariadb.with_name(new_name()), 3), "h", mariadb.with_name(new_name()))
        assert work(service, "h").state is State.SUCCEEDED
    assert set(threads) == {1}


def test_checksum_of_a_target_with_another_address_obeys_copy_threads(service, mariadb, new_name, threads):
    target = mariadb.with_name(new_name())
    with Proxy(mariadb.port) as proxy:
        service.submit(samples.make(mariadb.with_name(new_name()), 3), "first", replace(target, port=proxy.port))
        service.submit(samples.make(mariadb.with_name(new_name()), 5), "second", target)
        work(service, "second")
        threads.clear()
        assert work(service, "first").state is State.FAILED
    assert set(threads) == {1}
