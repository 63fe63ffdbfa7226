import pytest

from tests.client.holds.steps import Driver


@pytest.fixture
def driver(client_clock):
    return Driver(client_clock)
