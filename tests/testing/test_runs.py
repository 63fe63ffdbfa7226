"""Tests that run records and scheduled jobs follow the clock of the in-process node."""

import grpc
import pytest

from lockd.testing import InProcessLockd
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto.lockd_pb2_grpc import LockServiceStub

pytestmark = pytest.mark.slow

HOUR_S = 3_600


def test_advancing_the_clock_makes_a_periodic_job_overdue_and_expires_its_run_once_record():
    with InProcessLockd() as lockd, grpc.insecure_channel(lockd.endpoint) as channel:
        locks = LockServiceStub(channel)
        lockd.advance(40 * 24 * HOUR_S)
        grant = locks.Lock(pb.LockRequest(name="a", mode=pb.ONCE, key="k", period_ms=1000 * HOUR_S))
        locks.Unlock(pb.UnlockRequest(token=grant.token, succeeded=True))
        for hours, is_overdue, records in (1, False, 1), (1, True, 1), (22, True, 0):
            lockd.advance(hours * HOUR_S)
            assert locks.ListPeriodicJobs(pb.ListPeriodicJobsRequest()).jobs[0].overdue == is_overdue
            assert len(locks.ListRuns(pb.ListRunsRequest()).runs) == records
