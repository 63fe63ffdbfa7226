import pytest

from tests.cron.hosts import Hosts


@pytest.fixture
def hosts(tmp_path, lockd_server):
    hosts = Hosts(tmp_path, lockd_server.endpoint)
    yield hosts
    hosts.close()
