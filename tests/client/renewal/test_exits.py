"""Checks that no renewal process of either Python client is left as a zombie, and that collecting it harms nobody."""

import os
import shutil
import subprocess
import sys
import textwrap
from contextlib import suppress
from pathlib import Path

import pytest

from lockd_client._renewal import orphans
from tests.client.programs import PATH
from tests.packaging.clients.nodes import http_endpoint, running
from tests.packaging.clients.programs import CLIENTS, OLDEST_PYTHON
from tests.support.eventually import TIMEOUT_S
from tests.support.processes import CHILDREN

pytestmark = [pytest.mark.slow, pytest.mark.linux]

UNSHARE = ("unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc")
KINDS = {
    "full client": (sys.executable, "import lockd_client", "lockd_client.LockdClient()"),
    "single file": (OLDEST_PYTHON, "import lockd_http", "lockd_http.Client(os.environ['HTTP_ENDPOINT'], timeout=60)"),
}
HEAD = (
    CHILDREN
    + """
import multiprocessing, os, signal, sys, threading, time
{imports}

def take(_=None):
    global client
    client = {client}
    client.lock(os.urandom(8).hex()).acquire()

def wait_until(condition):
    while not condition():
        time.sleep(0.01)

if __name__ == "__main__":
"""
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


@pytest.fixture
def pid_namespaces() -> None:
    if not shutil.which("unshare") or subprocess.run([*UNSHARE, "true"], capture_output=True).returncode:
        pytest.skip("PID namespaces are not available")


@pytest.fixture(params=KINDS)
def run(request, cluster, tmp_path: Path):
    """Returns a function that runs the main part of a script, and returns its output."""
    python, imports, client = KINDS[request.param]
    [endpoint] = cluster.endpoints()
    environment = cluster.client_environments(1)[0] | {
        "PYTHONPATH": os.pathsep.join([PATH["PYTHONPATH"], str(CLIENTS / "python")]),
        "HTTP_ENDPOINT": http_endpoint(endpoint),
    }

    def run(main: str, *, under: tuple[str, ...] = ()) -> str:
        script = tmp_path / "script.py"
        script.write_text(HEAD.format(imports=imports, client=client) + textwrap.indent(textwrap.dedent(main), "    "))
        command = [*under, python, "-u", "-W", "ignore::DeprecationWarning", str(script)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    return run


def test_worker_that_ends_with_os_exit_collects_its_process(run):
    main = """
    import ctypes

    ctypes.CDLL(None).prctl(36, 1)  # PR_SET_CHILD_SUBREAPER makes orphans its children, as in a container.
    if not os.fork():
        take()
        os._exit(status=7)
    print(os.WEXITSTATUS(os.wait()[1]), children())
    """
    assert run(main) == "7 []"


def test_os_exit_gives_no_other_thread_the_gil_and_can_be_pickled(run):
    main = """
    import itertools, pickle  # Importing ctypes here would hide that os._exit() has to.

    def compute():
        go.acquire()
        sum(itertools.repeat(0))

    take()
    print(pickle.loads(pickle.dumps(os._exit)) is os._exit)
    sys.setswitchinterval(1000)
    go = threading.Lock()
    go.acquire()
    threading.Thread(target=compute).start()
    go.release()
    sum(range(5_000_000))  # The thread begins to wait for the GIL.
    os._exit(0)
    """
    assert run(main) == "True"


def test_mock_of_os_exit_that_raises_is_called_once(run):
    main = """
    from unittest import mock

    with mock.patch("os._exit", side_effect=KeyError) as mocked:
        take()
        try:
            os._exit(3)
        except KeyError:
            print(mocked.call_args_list)
    """
    assert run(main) == "[call(3)]"


def test_handler_of_sigchld_finds_a_child_that_has_exited_normally_when_the_client_is_closed(run):
    main = """
    statuses = []
    signal.signal(signal.SIGCHLD, lambda *_: statuses.append(os.waitpid(-1, os.WNOHANG)[1]))
    take()
    client.close()
    wait_until(lambda: statuses)
    print(statuses, children())
    """
    assert run(main) == "[0] []"


def test_process_that_the_handler_of_sigchld_ignores_is_collected_when_the_next_one_starts(run):
    main = """
    signal.signal(signal.SIGCHLD, lambda *_: None)
    for _ in range(2):
        take()
        client.close()
    print(len(children()))
    """
    assert run(main) == "1"


@pytest.mark.parametrize(
    ("name", "has_mark", "is_collected"),
    [("lockd-renewal", False, True), ("python", True, True), ("python", False, False)],
    ids=["named", "marked", "another child"],
)
def test_only_a_child_with_the_name_or_the_mark_of_a_renewal_process_is_collected(name, has_mark, is_collected):
    command = [sys.executable, "-S", "-c", f"open('/proc/self/comm', 'wb', 0).write(b'{name}')"]
    pid = os.posix_spawn(sys.executable, command, {}, setsigmask=orphans.blocked_signals() if has_mark else ())
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    orphans.collect(pid)
    is_left = False
    with suppress(ChildProcessError):
        is_left = bool(os.waitpid(pid, 0))
    assert is_left != is_collected


@pytest.mark.external
@pytest.mark.parametrize(
    "method",
    ["fork", *(pytest.param(each, marks=pytest.mark.long("repeats a scenario")) for each in ("forkserver", "spawn"))],
)
@pytest.mark.usefixtures("pid_namespaces")
def test_first_process_of_a_container_collects_the_processes_of_killed_workers_and_no_others(run, method):
    main = f"""
    context = multiprocessing.get_context({method!r})
    context.Pool(1).terminate()  # This starts the helpers of multiprocessing, which stay.
    if not (own := os.fork()):
        os._exit(7)
    expected = set(children())

    with context.Pool(2) as pool:  # Its end kills the workers.
        pool.map(take, range(2))
    if not (worker := os.fork()):
        take()
        os.kill(*children(), signal.SIGKILL)  # It has hardly had time to set its name.
        os.kill(os.getpid(), signal.SIGKILL)
    os.waitpid(worker, 0)

    wait_until(lambda: set(children()) <= expected)
    print(os.getpid(), os.WEXITSTATUS(os.waitpid(own, 0)[1]))
    """
    assert run(main, under=UNSHARE) == "1 7"


@pytest.mark.external
@pytest.mark.usefixtures("pid_namespaces")
def test_first_process_gets_its_signals_only_in_its_own_threads(run):
    main = """
    [thread] = set(os.listdir("/proc/self/task")) - {"1"}
    wait_until(lambda: len(sys._current_frames()) == 2)  # A thread blocks all signals while it starts.
    print(signal.pthread_sigmask(signal.SIG_BLOCK, []))
    blocked = open(f"/proc/self/task/{thread}/status").read().split("SigBlk:")[1].split()[0]
    print(int(blocked, 16) >> signal.SIGTERM - 1 & 1)
    """
    assert run(main, under=UNSHARE).split() == ["set()", "1"]


@pytest.mark.external
@pytest.mark.usefixtures("pid_namespaces")
def test_first_process_pauses_for_a_hundred_times_as_long_as_its_search_took(run):
    main = """
    import itertools

    pauses = []
    signal.sigtimedwait = lambda _, seconds: (pauses.append(seconds), time.sleep(0.01))
    time.thread_time = itertools.count(step=2).__next__
    wait_until(lambda: len(pauses) > 2)
    print(pauses[-1])
    """
    assert run(main, under=UNSHARE) == "200.0"


@pytest.mark.external
@pytest.mark.usefixtures("pid_namespaces")
@pytest.mark.parametrize("module", ["lockd_client", "lockd_http"])
@pytest.mark.parametrize("order", ["import {}; monkey.patch_all()", "monkey.patch_all(); import {}"])
def test_first_process_under_gevent_can_fork_and_wait_for_all_its_greenlets(module, order):
    script = f"""
import gevent, os
from gevent import monkey
{order.format(module)}
if not os.fork():
    os._exit(0)
os.wait()
gevent.wait()
"""
    environment = os.environ | {"PYTHONPATH": str(CLIENTS / "python")}
    command = [*UNSHARE, sys.executable, "-W", "ignore::DeprecationWarning", "-c", script]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stderr) == (0, "")
