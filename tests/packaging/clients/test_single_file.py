"""Tests what the conformance scenarios leave out of the single-file Python client."""

import os
import stat
import subprocess
import sys
import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from lockd_client.distributed_lock.by_lockd import LockdServer
from lockd_client.proto import lockd_pb2
from tests.packaging.clients.nodes import FakeNode, http_endpoint, running
from tests.packaging.clients.programs import CLIENTS, OLDEST_PYTHON, code_blocks
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.processes import CHILDREN

pytestmark = pytest.mark.slow

BARE = (os.path.realpath(OLDEST_PYTHON), "-S")  # A link may lead through a folder that only root can read.
WITH_PACKAGES = (sys.executable,)

PRELUDE = """
import os, re, lockd_http
from lockd_http import *
def raises(kind, pattern, function, *arguments, **options):
    try:
        function(*arguments, **options)
    except kind as error:
        assert re.search(pattern, str(error)), error
    else:
        raise AssertionError(f"{kind.__name__} was not raised")
endpoints = os.environ["LOCKD_HTTP_ENDPOINTS"]
client = Client(endpoints, timeout=60)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


@contextmanager
def background(code: str, *endpoints: str, python: Sequence[str] = BARE) -> Iterator[None]:
    """Runs the code during the block, and then waits for it to succeed."""
    env = os.environ | {"LOCKD_HTTP_ENDPOINTS": ",".join(map(http_endpoint, endpoints))}
    command = [*python, "-c", PRELUDE + textwrap.dedent(code)]
    with subprocess.Popen(command, cwd=CLIENTS / "python", env=env) as process:
        try:
            yield
            assert process.wait() == 0
        finally:
            process.kill()


def run(code: str, *endpoints: str, python: Sequence[str] = BARE) -> None:
    with background(code, *endpoints, python=python):
        pass


CONTENDER = """
import time
with open({log!r}, "ab", buffering=0) as log:
    while not os.path.exists({stop!r}):
        with client.lock("job", ttl=120) as hold:
            log.write(b"enter {kind} %d\\n" % hold.token)
            time.sleep(0.02)
            log.write(b"leave {kind} %d\\n" % hold.token)
"""


def test_single_file_and_full_clients_never_overlap_while_leaders_are_killed(tmp_path: Path) -> None:
    log, stop = tmp_path / "holds", tmp_path / "stop"
    log.touch()

    def wait_for_turns_of_both() -> None:
        before = Counter(log.read_text().split())

        def both_have_had_turns() -> bool:
            lines = Counter(log.read_text().split()) - before
            return min(lines["single"], lines["full"]) >= 8

        eventually(both_have_had_turns)

    with running(tmp_path, size=3) as cluster:
        endpoints = cluster.endpoints()
        single, full = (CONTENDER.format(log=str(log), stop=str(stop), kind=kind) for kind in ("single", "full"))
        with ExitStack() as contenders:
            for index in range(3):  # One of them starts on the leader.
                contenders.enter_context(background(f"client._transport._preferred = {index}{single}", *endpoints))
            full = (
                f"from lockd_client import LockdClient; client = LockdClient(endpoints={endpoints}, timeout=60){full}"
            )
            contenders.enter_context(background(full, *endpoints, python=WITH_PACKAGES))
            wait_for_turns_of_both()
            for _ in range(2):
                leader = cluster.wait_until_healthy()
                cluster.kill(leader)
                wait_for_turns_of_both()
                cluster.start(leader)
            stop.touch()
        with cluster.client() as python:
            assert not python.is_locked("job")
    lines = [line.split() for line in log.read_text().splitlines()]
    holds = [line[1:] for line in lines[::2]]
    assert lines == [[event, *hold] for hold in holds for event in ("enter", "leave")]
    tokens = [int(token) for _, token in holds]
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("fork", ["os.fork", "ctypes.PyDLL(None).fork"], ids=["with-hooks", "without-hooks"])
def test_forked_children_inherit_neither_holds_nor_request_ids(cluster: Cluster, fork: str) -> None:
    code = f"""
        import ctypes, time
        lock = client.lock("parent", ttl=3600, owner="web")
        with lock as hold:
            while not hold._changed._waiters:  # The renewing thread must not be waiting for the GIL during the fork.
                time.sleep(0.01)
            time.sleep(0.1)
            codes = []
            for _ in range(2):
                if {fork}() == 0:
                    assert not hold.held
                    assert not lock.acquire(blocking=False)
                    raises(LockLost, "parent process", lock.release)
                    os._exit(10 + client.lock("{fork}", ttl=3600, owner="web").acquire(blocking=False))
                codes.append(os.WEXITSTATUS(os.wait()[1]))
            assert codes == [11, 10], codes
    """
    run(code, *cluster.endpoints())


def test_closing_the_client_in_a_forked_child_does_not_cancel_the_wait_of_its_parent(cluster: Cluster) -> None:
    code = """
        import time
        from concurrent.futures import ThreadPoolExecutor
        with ThreadPoolExecutor() as pool, client.lock("awaited"):
            waiting = pool.submit(client.acquire, "awaited")
            while not any(call.may_have_run for call in client._transport._pending.copy()):
                time.sleep(0.01)
            if os.fork() == 0:
                client.close()
                os._exit(0)
            assert os.wait()[1] == 0
        waiting.result().release()
    """
    run(code, *cluster.endpoints())


@pytest.mark.parametrize("python", [BARE, WITH_PACKAGES], ids=["oldest", "current"])
def test_threads_that_share_a_lock_object_have_their_own_holds(cluster: Cluster, python: Sequence[str]) -> None:
    code = """
        import threading
        from concurrent.futures import ThreadPoolExecutor
        gpus, together = client.lock("gpus", slots=3), threading.Barrier(3)

        def work(_):
            with gpus as hold:
                together.wait()
                return hold.slots

        with ThreadPoolExecutor(3) as pool, client.lock("other"):
            assert sorted(pool.map(work, range(3))) == [(0,), (1,), (2,)]
            assert not client.lock("other").acquire(timeout=0.05)
            with gpus:
                raises(RuntimeError, "has not acquired", pool.submit(gpus.release).result)
                raises(RuntimeError, "already acquired", gpus.acquire)
    """
    run(code, *cluster.endpoints(), python=python)


def test_readme_example_for_the_single_file_client_respects_a_read_lock_held_through_an_adapter(
    cluster: Cluster,
) -> None:
    code = """
        from pathlib import Path
        for name in ("/data/résultats 1", Path("/data/résultats 1")):
            assert not get_lock(name).acquire(blocking=False)
            assert not get_write_lock(name).acquire(blocking=False)
            assert not get_read_lock(name).acquire(blocking=False), "ISF's threads need exclusive read locks"
        with get_read_lock("/data/other"):
            pass
    """
    adapter = LockdServer({"endpoints": cluster.endpoints()})
    with adapter.client:
        reader = adapter.hold("/data/résultats 1", shared=True)
        assert reader.acquire(0)
        run(code_blocks("python")[1] + textwrap.dedent(code), *cluster.endpoints())
        reader.release()


def test_single_file_client_presents_its_tls_certificate(tmp_path: Path) -> None:
    with running(tmp_path, size=1, tls="required") as cluster:
        files = {name: str(file) for name, file in cluster.secured.credentials().items() if name != "token_file"}
        code = f"""
            files, token = {files}, {cluster.secured.secret("admin")!r}
            Client(endpoints, token=token, timeout=60, **files).acquire("job").release()
            without = Client(endpoints, token=token, timeout=0.3, cacert=files["cacert"])
            raises(LockdError, ".", without.acquire, "job")
        """
        run(code, *cluster.endpoints())


def test_single_file_client_error_names_the_invalid_setting(cluster: Cluster) -> None:
    code = """
        for bad in ([], "", "db1", "db1:port", "db1:99999", "ftp://db1:21", "http://me:secret@db1:2081"):
            raises(ValueError, "endpoints", Client, bad)
        raises(ValueError, "https URL", Client, "http://db1:2081", cacert="ca.crt")
        raises(ValueError, "without TLS", Client, "db1:2081", token="secret")
        raises(ValueError, "token", Client, endpoints, token="two\\nlines")
        raises(ValueError, "ttl", client.acquire, "job", ttl=float("nan"))
        raises(ValueError, "wait", client.acquire, "job", wait=-2)
        raises(Refused, "owner", client.acquire, "job", owner="x" * 300)
    """
    run(code, *cluster.endpoints())


def test_a_waiting_request_leaves_a_node_that_has_frozen() -> None:
    with FakeNode() as one, FakeNode(2, state=one.state) as two:
        one.before.append(one.hang)
        one.before_status.extend([lambda _: None, one.hang])
        code = "lockd_http._PROBE_EVERY = client._transport._preferred = 0; client.acquire('job')"
        run(code, one.endpoint, two.endpoint)
        assert one.calls(lockd_pb2.LockRequest)[0].request == two.calls(lockd_pb2.LockRequest)[0].request


def test_a_wait_outlasts_an_outage_that_is_longer_than_the_timeout() -> None:
    with FakeNode() as node:
        node.after.append(lambda _: setattr(node, "leader_id", 0))
        code = "client.acquire('first'); client._transport.timeout = 0.01; client.acquire('job', wait=3600)"
        with background(code, node.endpoint):
            eventually(lambda: len(node.calls(lockd_pb2.StatusRequest)) > 3)
            node.leader_id = 1
        assert "job" in node.holds


@pytest.mark.parametrize(
    ("loss", "asked", "code"),
    [
        ("hold._until = 0; hold.held", 3, 3),
        ("hold._until = 0; hold.held", 0, 1),
        ("hold._until = 0; hold.held", 256, 1),
        ("client.close()", 4, 0),
    ],
)
def test_exit_in_on_lost_fails_the_process_unless_it_closed_the_client(
    cluster: Cluster, loss: str, asked: int, code: int
) -> None:
    program = f"""
        import sys, threading, time
        if not os.fork():
            hold = client.acquire("exit {asked}", on_lost=lambda _: sys.exit({asked}))
            {loss}
            while threading.active_count() > 1:
                time.sleep(0.01)
            os._exit(0)
        assert os.WEXITSTATUS(os.wait()[1]) == {code}
    """
    run(program, *cluster.endpoints())


# ---- the renewal process

BUSY = (
    CHILDREN
    + """
import ctypes, signal, sys, time
keep_gil = ctypes.PyDLL(None).sleep
lockd_http.Hold._watch = lambda *_: None  # The program never renews, as if its threads were starved.
def wait_until(condition):
    while not condition():
        time.sleep(0.02)
def outlasts_its_lease(hold):
    first_end = hold._until
    wait_until(lambda: not hold.held or hold._until > first_end)
    return hold.held
def make_overdue(hold):
    hold._until = lockd_http._now() + hold._ttl / 2
    hold._list()
    return hold
def overdue(name, client=client):
    return make_overdue(client.acquire(name, ttl=600))
"""
)


def run_busy(code: str, *endpoints: str, python: Sequence[str] = BARE) -> None:
    run(BUSY + textwrap.dedent(code), *endpoints, python=python)


def test_lock_outlasts_a_c_call_that_keeps_the_gil(cluster: Cluster) -> None:
    code = """
        with client.lock("busy", ttl=6) as hold:
            keep_gil(7)
            hold.check()
        assert sys.getswitchinterval() == 0.005
    """
    run_busy(code, *cluster.endpoints())


def test_loop_that_checks_its_lock_keeps_it_without_a_renewal_process(cluster: Cluster) -> None:
    code = """
        import sys
        os.environ["LOCKD_RENEWAL_PROCESS"] = "0"
        sys.setswitchinterval(1000)  # No thread gets the GIL unless the loop gives it up.
        with client.lock("checked", ttl=6) as hold:
            first_end = hold._until
            while hold._until == first_end:
                hold.check()
    """
    run(code, *cluster.endpoints())


def test_renewal_process_uses_tls_and_a_token_that_no_other_process_can_see(tmp_path: Path) -> None:
    with running(tmp_path, size=1, tls="required") as cluster:
        files = {name: str(file) for name, file in cluster.secured.credentials().items() if name != "token_file"}
        code = f"""
            token = os.environ["APP_SECRET"] = {cluster.secured.secret("admin")!r}
            assert outlasts_its_lease(overdue("job", Client(endpoints, token=token, timeout=60, **{files})))
            for part in "cmdline", "environ":
                assert token not in open("/proc/%d/%s" % (*children(), part)).read()
        """
        run_busy(code, *cluster.endpoints())


def test_busy_holder_hears_that_its_hold_has_ended(cluster: Cluster) -> None:
    code = """
        hold = client.acquire("ended", ttl=3600)
        client._transport.send(lockd_http._Call("unlock", {"token": hold.token, "name": hold.name}))
        assert not outlasts_its_lease(make_overdue(hold))
    """
    run_busy(code, *cluster.endpoints())


def test_answer_for_an_earlier_hold_does_not_extend_the_next_one_in_its_slot(cluster: Cluster) -> None:
    code = """
        with overdue("earlier") as hold:
            assert outlasts_its_lease(hold)
        hold = client.acquire("later", ttl=3600)
        hold._until = lockd_http._now()
        assert not hold.held
    """
    run_busy(code, *cluster.endpoints())


def test_renewal_process_does_not_renew_in_another_cluster(cluster: Cluster) -> None:
    code = """
        hold = client.acquire("elsewhere", ttl=3600)
        hold._call.cluster = "f" * 16
        assert not outlasts_its_lease(make_overdue(hold))
    """
    run_busy(code, *cluster.endpoints())


@pytest.mark.parametrize(
    "end",
    ["os.kill(os.getpid(), signal.SIGSTOP)", "os._exit(0)", "os.execvp('sleep', ['sleep', '3600'])", "client.close()"],
    ids=["stopped", "dead", "replaced", "closed"],
)
def test_lease_expires_once_its_program_no_longer_works(cluster: Cluster, tmp_path: Path, end: str) -> None:
    code = f"""
        flag = {str(tmp_path / "held")!r}
        reader, writer = os.pipe()
        if not (pid := os.fork()):
            Client(endpoints, timeout=60).acquire(flag, ttl=3600)
            client.acquire("left", ttl=2)
            if not os.fork():  # A worker that lives on must not keep the lease alive.
                os.close(writer)
                os.read(reader, 1)
                os._exit(0)
            open(flag, "w").close()
            {end}
            keep_gil(3600)
        try:
            wait_until(lambda: os.path.exists(flag))
            client.acquire("left").release()
        finally:
            os.kill(pid, signal.SIGKILL)
    """
    run_busy(code, *cluster.endpoints())


def test_lease_expires_if_its_release_is_interrupted_before_the_request(cluster: Cluster) -> None:
    code = """
        hold = client.acquire("interrupted release", ttl=3)
        hold._changed.notify = lambda: signal.raise_signal(signal.SIGINT)
        try:
            hold.release()
        except KeyboardInterrupt:
            assert not hold.held
        client.acquire("interrupted release", wait=30)
    """
    run_busy(code, *cluster.endpoints())


def test_clients_share_a_renewal_process_that_ends_when_the_last_is_closed(cluster: Cluster) -> None:
    code = """
        other = Client(endpoints, timeout=60)
        assert children() == []
        client.acquire("first client"), other.acquire("second client")
        client.close()
        assert len(children()) == 1
        other.close()
        assert children() == []
    """
    run_busy(code, *cluster.endpoints())


def test_renewal_process_survives_signals_and_is_replaced_if_it_is_killed(cluster: Cluster) -> None:
    code = """
        hold = client.acquire("signals", ttl=600)
        (first,) = children()
        for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
            os.kill(first, number)
        assert outlasts_its_lease(make_overdue(hold))
        assert children() == [first]
        os.kill(first, signal.SIGKILL)
        os.waitid(os.P_PID, first, os.WEXITED | os.WNOWAIT)
        hold._renew()
        assert len(children()) == 1
        assert children() != [first]
    """
    run_busy(code, *cluster.endpoints())


def test_renewal_process_neither_keeps_nor_writes_to_descriptors_of_the_program(cluster: Cluster) -> None:
    code = """
        import tempfile
        reader, writer = os.pipe()
        os.set_inheritable(writer, True)
        hold = client.acquire("pipe")
        os.close(writer)
        assert os.read(reader, 1) == b""

        os.closerange(3, 1024)
        files = [tempfile.TemporaryFile() for _ in range(20)]
        hold.release()
        assert outlasts_its_lease(overdue("after closing"))
        assert not any(os.fstat(file.fileno()).st_size for file in files)
    """
    run_busy(code, *cluster.endpoints())


def test_worker_has_its_own_renewal_process_and_leaves_no_orphan(cluster: Cluster) -> None:
    code = """
        import multiprocessing
        def work():
            assert outlasts_its_lease(overdue("worker"))
        ctypes.CDLL(None).prctl(36, 1)  # PR_SET_CHILD_SUBREAPER makes orphans its children, as in a container.
        with client.lock("pool"):
            before = children()
            worker = multiprocessing.get_context("fork").Process(target=work)
            worker.start()
            worker.join()
            assert worker.exitcode == 0
            assert children() == before
    """
    run_busy(code, *cluster.endpoints())


def test_renewal_process_works_under_gevent_and_never_runs_sys_executable(cluster: Cluster) -> None:
    code = """
        from gevent import monkey
        monkey.patch_all(ssl=False)
        sys.executable = "/bin/false"
        assert outlasts_its_lease(overdue("gevent"))
    """
    run_busy(code, *cluster.endpoints(), python=WITH_PACKAGES)


@pytest.mark.skipif(os.getuid() != 0, reason="only root can change its user")
def test_renewal_process_ends_when_the_program_gives_up_privileges(cluster: Cluster) -> None:
    code = """
        hold = client.acquire("root")
        os.setuid(65534)
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
        hold._until = lockd_http._now()
        raises(LockLost, "has given up privileges", hold.check)
    """
    run_busy(code, *cluster.endpoints())


@pytest.mark.skipif(os.getuid() != 0, reason="only root can change its user")
@pytest.mark.parametrize(
    "steps",
    [
        "os.seteuid(65534); hold = take()",
        "hold = take(); os.setegid(65534); os.seteuid(65534)",
        "take().release(); os.setuid(65534); hold = take()",
        "os.seteuid(65534); take().release(); os.seteuid(0); hold = take()",
        "hold = take(); os.setresuid(65534, 65534, 0)",
    ],
    ids=["seteuid first", "seteuid while held", "setuid between locks", "seteuid and back", "root only saved"],
)
def test_renewal_process_serves_a_program_that_changes_its_user(cluster: Cluster, steps: str) -> None:
    files = CLIENTS / "python" / "lockd_http.py", Path(OLDEST_PYTHON).resolve()
    if not all(folder.stat().st_mode & stat.S_IXOTH for file in files for folder in file.parents):
        pytest.skip("other users cannot read this installation")
    code = f"""
        take = lambda: client.acquire({steps!r}, ttl=6)
        {steps}
        assert outlasts_its_lease(hold)
        client.close()
        assert children() == []
    """
    run_busy(code, *cluster.endpoints())


@pytest.mark.parametrize(
    ("obstacle", "cause"),
    [
        ("os.environ['LOCKD_RENEWAL_PROCESS'] = '0'", "LOCKD_RENEWAL_PROCESS is 0"),
        ("sys.base_exec_prefix = '/frozen'", "/frozen/bin/python3"),
        ("lockd_http._SCRIPT = '/app.zip/lockd_http.py'", "not a file of its own"),
    ],
)
def test_lock_works_without_a_renewal_process_and_its_loss_says_why(
    cluster: Cluster, obstacle: str, cause: str
) -> None:
    code = f"""
        {obstacle}
        hold = client.acquire({cause!r})
        assert children() == []
        hold._until = lockd_http._now()
        raises(LockLost, "there is no renewal process .*{cause}", hold.check)
    """
    run_busy(code, *cluster.endpoints())


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [
        ("", "os.kill(*children(), signal.SIGKILL)", "killed by signal 9"),
        ("lockd_http.__version__ = '0.1'", "", "replaced by another release"),
    ],
    ids=["killed", "upgraded"],
)
def test_loss_says_how_the_renewal_process_had_ended(cluster: Cluster, before: str, after: str, cause: str) -> None:
    code = f"""
        {before}
        hold = client.acquire({cause!r})
        {after}
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
        hold._until = lockd_http._now()
        raises(LockLost, {cause!r}, hold.check)
        client.acquire("after it was {cause}")  # This starts another.
        raises(LockLost, {cause!r}, hold.check)
    """
    run_busy(code, *cluster.endpoints())
