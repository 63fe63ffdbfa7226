"""Client connections never take the file descriptors that the process needs for its own work."""

import resource

import pytest
from structlog.testing import capture_logs

from lockd.fd_limit import RESERVE, connection_limits


@pytest.fixture
def limits(monkeypatch):
    """Fakes the system's limits on open files, and records the ones that the code sets."""
    found = {"soft": 1_024, "hard": 65_536, "set": None}
    monkeypatch.setattr(resource, "getrlimit", lambda _: (found["soft"], found["hard"]))
    monkeypatch.setattr(resource, "setrlimit", lambda _, both: found.update(set=both))
    return found


def test_soft_open_file_limit_is_raised_to_fit_all_connections(limits):
    with capture_logs() as said:
        assert connection_limits(10_000, serves_http=True) == (10_000, 10_000, 0)
    assert limits["set"] == (65_536, 65_536)
    assert said == []


@pytest.mark.parametrize(("hard", "allowed"), [(1_024, 1_024 - RESERVE), (256, 128), (64, 32)])
@pytest.mark.parametrize("serves_http", [False, True])
def test_grpc_and_http_connection_limits_together_fit_a_low_open_file_limit(limits, hard, allowed, serves_http):
    limits.update(soft=hard, hard=hard)
    http = allowed // 4 if serves_http else 0
    with capture_logs() as said:
        assert connection_limits(10_000, serves_http=serves_http) == (allowed - http, http, 0)
    assert limits["set"] is None
    assert (said[0]["connections"], said[0]["http_connections"]) == (allowed - http, http)
    assert said[0]["open_files_max"] == hard


def test_redis_port_gets_a_third_of_scarce_file_descriptors(limits):
    assert connection_limits(10_000, serves_http=True, serves_redis=True) == (10_000, 10_000, 10_000)
    limits.update(soft=1_024, hard=3_000 + RESERVE)
    assert connection_limits(10_000, serves_http=True, serves_redis=True) == (1_500, 500, 1_000)


def test_http_connection_limit_is_lowered_before_the_grpc_limit_if_file_descriptors_are_scarce(limits):
    limits.update(hard=20_000)
    assert connection_limits(10_000, serves_http=True, reserve=500) == (10_000, 9_500, 0)


def test_connection_limit_is_not_lowered_if_file_descriptors_are_unlimited(limits):
    limits.update(soft=resource.RLIM_INFINITY, hard=resource.RLIM_INFINITY)
    assert connection_limits(10_000, serves_http=True) == (10_000, 10_000, 0)


@pytest.mark.parametrize("kernel_max", [256, 10_240])
def test_connection_limits_fit_the_kernels_open_file_maximum_if_the_hard_limit_is_unlimited(
    limits, monkeypatch, kernel_max
):
    def set_as_macos_does(_, both):
        if not 0 <= both[0] <= kernel_max:
            raise ValueError("current limit exceeds maximum limit")
        limits.update(soft=both[0])

    limits.update(soft=256, hard=resource.RLIM_INFINITY)
    monkeypatch.setattr(resource, "setrlimit", set_as_macos_does)
    assert sum(connection_limits(10_000, serves_http=True)) < limits["soft"]
    assert limits["soft"] > kernel_max * 0.8
