"""Checks that the renewal process stays out of its program's way."""

import os
import signal
import stat
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.renewal.holders import holder
from tests.support.eventually import eventually, sleep_in_real_time
from tests.support.processes import has_ended

pytestmark = [pytest.mark.slow, pytest.mark.linux]

HOLDS = """
clients = [LockdClient(), LockdClient()]
for number, client in enumerate(clients):
    client.lock(str(number), ttl=600).acquire()
c_call()
"""
FILES = "leases", "output"


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def environment(node):
    return {"LOCKD_ENDPOINTS": node.endpoint}


def test_stopgap_imports_none_of_the_clients_costly_modules():
    """On a crowded core, each further module costs some workers their locks."""
    script = "import sys, lockd_client._renewal.stopgap; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    needless = {"hyperframe", "logging", "ssl", "lockd_client.values"}
    assert "lockd_client._renewal.table" in imported
    assert not needless.intersection(imported)


def test_one_process_serves_all_clients_and_ends_with_the_last(environment):
    with holder(HOLDS + "for client in clients:\n    client.close()\n    c_call()", environment) as program:
        program.wait_until_busy()
        process = program.renewal_process()
        assert program.go_on() == "busy"
        assert program.children() == [process]
        assert program.go_on() == "busy"
        assert program.children() == []


@pytest.mark.parametrize("end", ["pass", "os._exit(0)", "os.kill(os.getpid(), 9)"])
def test_process_ends_with_its_program(environment, end):
    with holder(HOLDS + end, environment) as program:
        program.wait_until_busy()
        process = program.renewal_process()
        assert program.go_on() == ""
        eventually(lambda: has_ended(process))


def test_process_ends_when_the_last_client_is_garbage_collected(environment):
    with holder(
        "with LockdClient().lock('a'):\n    c_call()\nimport gc; gc.collect(); input()", environment
    ) as program:
        program.wait_until_busy()
        program.renewal_process()
        os.write(program.stdin.fileno(), b".")
        eventually(lambda: not program.children())


def test_process_has_none_of_the_programs_descriptors_or_secrets(environment):
    secret = "s" * 40
    script = "reader, writer = os.pipe(); os.set_inheritable(writer, True)" + HOLDS
    with holder(script, environment | {"LOCKD_TOKEN": secret}) as program:
        program.wait_until_busy()
        process = program.renewal_process()
        assert secret not in f"{process.cmdline()} {process.environ()}"
        assert process.cmdline()[-1].endswith("lockd_client/_renewal_process.py")
        kept = {"/dev/null", f"/proc/{program.pid}/status", *(f"/memfd:lockd-{name} (deleted)" for name in FILES)}
        folder = Path(f"/proc/{process.pid}/fd")
        eventually(lambda: {os.path.realpath(folder / name) for name in os.listdir(folder) if name != "0"} == kept)


def test_process_outlasts_the_signals_of_a_shutdown_and_is_replaced_if_it_is_killed(node, environment):
    with holder(HOLDS + "input()", environment) as program:
        program.wait_until_busy()
        process = program.renewal_process()
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGTSTP:
            process.send_signal(number)
        sleep_in_real_time(0.3)
        assert process.status() in (psutil.STATUS_SLEEPING, psutil.STATUS_RUNNING)
        process.kill()
        os.write(program.stdin.fileno(), b".")
        eventually(lambda: not process.is_running())
        assert program.renewal_process() != process


@pytest.mark.parametrize(
    "obstacle",
    [
        "sys.base_exec_prefix = '/frozen'",
        "import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))",
        "def hook(event, _):\n    if event == 'os.posix_spawn': raise RuntimeError\nsys.addaudithook(hook)",
        "def hook(event, _):\n    if event == 'mmap.__new__': raise RuntimeError\nsys.addaudithook(hook)",
    ],
    ids=["no interpreter", "no table", "no spawning", "no shared memory"],
)
def test_program_renews_alone_if_no_process_can_start(node, environment, obstacle):
    with holder(f"{obstacle}\nLockdClient().lock('a', ttl=3).acquire()\ninput()", environment) as program:
        eventually(lambda: node.calls(lockd_pb2.RenewRequest))
        assert program.children() == []


@pytest.mark.parametrize("function", ["builtins.open", "os.kill"])
def test_process_starts_and_ends_without_a_function_that_a_users_test_has_mocked(environment, function):
    source = f"""
from unittest import mock
with LockdClient() as client, mock.patch({function!r}) as mocked:
    with client.lock("a"):
        pass
    client.close()
assert not mocked.called
c_call()
"""
    with holder(source, environment) as program:
        program.wait_until_busy()
        assert program.children() == []


def test_executable_that_is_no_python_is_never_started(environment):
    with holder("sys.executable = '/bin/false'" + HOLDS, environment) as program:
        program.wait_until_busy()
        assert "python" in program.renewal_process().cmdline()[0]


def test_process_does_not_serve_a_program_that_has_given_up_its_privileges(node, environment):
    if os.geteuid() != 0:
        pytest.skip("only root can change its user")
    script = """
    sys.setswitchinterval(1000)
    client = LockdClient()
    client.lock("before", ttl=3).acquire()
    c_call()
    ctypes.PyDLL(None).setuid(65534)
    c_call()
    client.lock("after", ttl=600).acquire()
    c_call()
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        privileged = program.renewal_process()
        assert program.go_on() == "busy"
        sleep_in_real_time(0.5)
        renewals = len(node.calls(lockd_pb2.RenewRequest))
        sleep_in_real_time(3)
        assert len(node.calls(lockd_pb2.RenewRequest)) == renewals
        assert program.go_on() == "busy"
        assert not privileged.is_running()


def test_process_serves_a_program_that_has_changed_only_its_effective_user(node, environment):
    if os.geteuid() != 0:
        pytest.skip("only root can change its user")
    files = __file__, psutil.__file__, os.__file__
    if not all(folder.stat().st_mode & stat.S_IXOTH for file in files for folder in Path(file).parents):
        pytest.skip("other users cannot read this installation")
    script = """
    client = LockdClient()
    client.lock("before", ttl=600).acquire()
    os.setegid(65534)
    os.seteuid(65534)
    client.lock("after", ttl=6).acquire()
    c_call()
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        eventually(lambda: node.calls(lockd_pb2.RenewRequest))


def test_process_serves_a_lock_that_was_taken_before_the_effective_user_changed(node, environment):
    if os.geteuid() != 0:
        pytest.skip("only root can change its user")
    script = """
    sys.setswitchinterval(1000)
    client = LockdClient()
    client.lock("before", ttl=6).acquire()
    ctypes.PyDLL(None).setegid(65534)
    ctypes.PyDLL(None).seteuid(65534)
    c_call()
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        eventually(lambda: node.calls(lockd_pb2.RenewRequest))


def test_daemon_keeps_the_files_that_it_opens_after_it_has_closed_all_descriptors(environment):
    script = """
    client = LockdClient()
    client.lock("parent").acquire()
    if not os.fork():
        os.closerange(3, 1024)
        files = [open(os.devnull) for _ in range(30)]
        with client.lock("daemon"):
            print({os.readlink(f"/proc/self/fd/{file.fileno()}") for file in files})
        os._exit(0)
    os.wait()
    """
    with holder(script, environment) as program:
        assert program.line() == "{'/dev/null'}"


def test_lock_can_be_checked_after_the_program_has_closed_its_client_and_all_descriptors(environment):
    script = """
    import time
    with LockdClient() as client, client.lock("a") as lock:
        pass
    time.sleep(0.2)
    os.closerange(3, 1024)
    print(lock.owned, lock.lost.is_set())
    """
    with holder(script, environment) as program:
        assert program.line() == "False False"
