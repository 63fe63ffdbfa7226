"""Tests that a test can fork while InProcessLockd is open.

grpcio reads its settings once in a process, so each case runs a program of its own.
"""

import os
import subprocess

import pytest

from tests.support import forking
from tests.support.eventually import TIMEOUT_S
from tests.support.tiers import mostly_long

pytestmark = [pytest.mark.slow, pytest.mark.linux]

WARNING = "Forked children can abort in gRPC"

START = """
import multiprocessing, os, subprocess
import grpc
from lockd.testing import InProcessLockd
from lockd_client import LockdClient
from lockd_client.proto import lockd_pb2, lockd_pb2_grpc

def fork(work):
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()
    return child.exitcode

def lock():
    with LockdClient() as client, client.lock("child"):
        pass

def call_with_grpcio():
    with grpc.insecure_channel(os.environ["LOCKD_ENDPOINTS"]) as channel:
        lockd_pb2_grpc.ClusterServiceStub(channel).Status(lockd_pb2.StatusRequest())
"""
USE_GRPCIO = """
grpc.server(None).stop(None)
"""
FORK = """
with InProcessLockd() as lockd, lockd.client().lock("parent") as held:
    codes = {{{child} for _ in range({count})}}
    lockd.advance(100)
    print(codes, held.owned, [name for name in os.environ if name.startswith("GRPC_")])
"""


def run(program, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("GRPC_")}
    command = [*forking.python(["lockd.testing.in_process"], inherited | variables), "-c", START + program]
    done = subprocess.run(command, env=inherited | variables, capture_output=True, text=True, timeout=2 * TIMEOUT_S)
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.parametrize(
    "child", ["fork(lock)", "fork(call_with_grpcio)", "subprocess.call('true', preexec_fn=os.setsid)"]
)
def test_forked_children_run_and_the_parent_keeps_its_lock(child):
    done = run(FORK.format(child=child, count=10))
    assert done.stdout == "{0} True []\n"
    assert WARNING not in done.stderr


def test_first_fork_warns_if_the_program_has_used_grpcio_before_the_node_started():
    assert run(USE_GRPCIO + FORK.format(child="fork(int)", count=2)).stderr.count(WARNING) == 1


def test_program_that_forks_only_after_the_node_has_stopped_gets_no_warning():
    assert WARNING not in run(USE_GRPCIO + FORK.format(child="0", count=1) + "fork(int)").stderr


@pytest.mark.parametrize(
    ("name", "value"), mostly_long([("GRPC_ENABLE_FORK_SUPPORT", "0"), ("GRPC_POLL_STRATEGY", "poll")])
)
def test_users_setting_makes_forks_safe_after_an_earlier_use_of_grpcio(name, value):
    done = run(USE_GRPCIO + FORK.format(child="fork(lock)", count=10), **{name: value})
    assert done.stdout == f"{{0}} True ['{name}']\n"
    assert WARNING not in done.stderr
