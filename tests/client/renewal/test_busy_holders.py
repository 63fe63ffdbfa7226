"""Checks with real nodes that a program keeps its locks while it keeps the GIL, and for no longer than it should."""

import signal

import pytest

from tests.client.programs import PATCH
from tests.client.renewal.holders import holder
from tests.support.cluster import running
from tests.support.eventually import eventually, sleep_in_real_time
from tests.support.proxy import Proxy

pytestmark = [pytest.mark.slow, pytest.mark.linux]

TTL = 6
CROWDED_TTL = 18
"""A TTL for eight leases. A renewal process that is still starting, as under load, renews at most two a second."""
HOLDS = """
lock = LockdClient().lock({name!r}, {options})
lock.acquire()
c_call()
try:
    lock.check()
    print("kept")
except LockLost as error:
    print(error)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


@pytest.fixture
def environment(cluster):
    return cluster.client_environments(1)[0]


@pytest.fixture
def observer(cluster):
    with cluster.client() as client:
        yield client


EVERY_KIND = f"""
import asyncio, multiprocessing

client, ttl = LockdClient(), {CROWDED_TTL}
converted = client.lock("kinds/converted", ttl=ttl)
locks = [
    client.lock("kinds/lock", ttl=ttl),
    client.lock("kinds/reentrant", ttl=ttl, reentrant=True),
    client.lock("kinds/in-session", session=client.open_session(ttl=ttl)),
    client.lock_all(["kinds/one", "kinds/other"], ttl=ttl),
    client.semaphore("kinds/semaphore", slots=2, ttl=ttl),
    converted,
]
for lock in locks:
    lock.acquire()
assert converted.convert(["kinds/converted", "kinds/added"])

async def main():
    async with AsyncLockdClient().lock("kinds/asyncio", ttl=ttl) as lock:
        with client.elect("kinds/election", "me", ttl=ttl) as leadership:
            c_call()
            print([each.owned for each in [*locks, lock, leadership]].count(False), "lost")

asyncio.run(main())
"""
IN_A_WORKER = f"""
client = LockdClient()
with client.lock("parent", ttl=600):
    if not os.fork():
        with client.lock("worker", ttl={CROWDED_TTL}) as lock:
            c_call()
            print(int(not lock.owned), "lost")
        os._exit(0)
    os.wait()
"""
PLAIN = f"""
with LockdClient().lock(str(os.getpid()), ttl={CROWDED_TTL}) as lock:
    c_call()
    print(int(not lock.owned), "lost")
"""
LIKE_CONDA = """
import os, time
vars(os).pop("memfd_create", None), vars(time).pop("CLOCK_BOOTTIME", None)
"""


def test_holds_of_every_kind_outlast_their_ttl_in_a_c_call(environment):
    with (
        holder(EVERY_KIND, environment) as kinds,
        holder(IN_A_WORKER, environment) as worker,
        holder(PLAIN, environment, first=PATCH["gevent"]) as gevent,
        holder(PLAIN, environment, first="import lockd_client.client\n" + PATCH["eventlet"]) as eventlet,
        holder(PLAIN, environment, first=LIKE_CONDA) as conda,
    ):
        programs = kinds, worker, gevent, eventlet, conda
        for program in programs:
            program.wait_until_busy()
        sleep_in_real_time(CROWDED_TTL + 3)
        assert [program.go_on() for program in programs] == ["0 lost"] * len(programs)


def test_holder_in_a_c_call_keeps_its_lock_through_a_rolling_restart_with_tls_and_a_token(tmp_path):
    with running(tmp_path, tls="required") as cluster:
        environment = cluster.client_environments(1)[0]
        with holder(HOLDS.format(name="a", options="ttl=12"), environment) as program:
            program.wait_until_busy()
            (cluster.secured.folder / "client-operator.key").unlink()  # The program has read it, which must do.
            sleep_in_real_time(7)
            for id in cluster.nodes:
                cluster.stop(id)
                cluster.start(id)
                cluster.wait_until_healthy()
            sleep_in_real_time(6)
            assert program.go_on() == "kept"


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_lock_of_a_killed_or_stopped_holder_expires(environment, observer, number):
    with holder(HOLDS.format(name=number.name, options="ttl=2"), environment) as program:
        program.wait_until_busy()
        program.send_signal(number)
        eventually(lambda: not observer.is_locked(number.name))


def test_lock_expires_if_its_holder_reports_no_progress(environment, observer):
    with holder(HOLDS.format(name="hung", options="ttl=2, progress_within=0.5"), environment) as program:
        program.wait_until_busy()
        eventually(lambda: not observer.is_locked("hung"))
        error = program.go_on()
        assert "Renewals stopped because progress() was not called" in error
        assert "suspended" not in error


def test_lock_expires_after_exec_even_if_a_fork_from_c_has_the_descriptors(environment, observer):
    script = """
    LockdClient().lock("exec", ttl=2).acquire()
    if not ctypes.PyDLL(None).fork():
        ctypes.PyDLL(None).pause()
    os.execv(sys.executable, [sys.executable, "-c", "print('replaced', flush=True); input()"])
    """
    with holder(script, environment) as program:
        assert program.line() == "replaced"
        eventually(lambda: not observer.is_locked("exec"))


def test_holder_that_was_cut_off_in_a_c_call_knows_at_its_next_check(cluster, environment, observer):
    with Proxy(cluster.nodes[1].port) as proxy:
        environment["LOCKD_ENDPOINTS"] = f"127.0.0.1:{proxy.port}"
        with holder(HOLDS.format(name="cut", options="ttl=2"), environment) as program:
            program.wait_until_busy()
            proxy.refuse()
            eventually(lambda: not observer.is_locked("cut"))
            error = program.go_on()
            assert "Its renewal process" in error
            assert "suspended" not in error


def test_released_locks_pass_on_during_a_c_call_and_only_once(environment, observer, capfd):
    script = """
    client = LockdClient()
    session = client.open_session(ttl=600)
    nested, outer = (client.lock(f"released/{name}", ttl=600, reentrant=True) for name in ("nested", "outer"))
    locks = [
        client.lock("released/plain", ttl=600),
        client.lock("released/without-ttl", ttl=0),
        client.lock("released/in-session", session=session),
        *[nested, nested, outer],
    ]
    for lock in [outer, *locks]:
        lock.acquire()
    client._transport._job.run_soon = lambda: None  # The poller gets no turn.
    for lock in locks:
        lock.release(wait=False)
    c_call()
    del client._transport._job.run_soon
    print(client.is_locked("released/outer"))
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        freed = "plain", "without-ttl", "in-session", "nested"
        eventually(lambda: not any(observer.is_locked(f"released/{name}") for name in freed))
        eventually(lambda: observer.holders("released/outer")[0].count == 1)
        assert program.go_on() == "True"
    assert capfd.readouterr().err == ""


def test_break_of_one_hold_leaves_the_others_of_its_session_held_in_a_c_call(environment, observer):
    script = f"""
    client = LockdClient()
    session = client.open_session(ttl={TTL})
    locks = [client.lock(name, session=session) for name in ("session/broken", "session/other")]
    for lock in locks:
        lock.acquire()
    c_call()
    print([lock.owned for lock in locks])
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        observer.break_hold(observer.holders("session/broken")[0].token, reason="test", stop_within=0)
        sleep_in_real_time(1.25 * TTL)
        assert program.go_on() == "[False, True]"


def test_error_says_why_a_program_had_no_renewal_process(environment, observer):
    with holder(HOLDS.format(name="alone", options="ttl=2"), environment | {"LOCKD_RENEWAL_PROCESS": "0"}) as program:
        program.wait_until_busy()
        assert program.children() == []
        eventually(lambda: not observer.is_locked("alone"))
        assert "no renewal process could take over, because LOCKD_RENEWAL_PROCESS is 0" in program.go_on()


@pytest.mark.parametrize(
    "is_lost",
    [
        "not lock.owned",
        "lock.lost.is_set()",
        "fails(lock.check)",
        "fails(lock.progress)",
        "lock.time_to_stop() is not None",
    ],
)
def test_loop_hears_of_a_break_although_no_other_thread_runs(environment, observer, is_lost):
    script = f"""
    def fails(call):
        try:
            call()
        except LockLost:
            return True

    lock = LockdClient().lock("starving", ttl=600)
    lock.acquire()
    sys.setswitchinterval(1000)
    ctypes.PyDLL(None).write(1, b"busy\\n", 5)
    while not ({is_lost}):
        pass
    print("lost")
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        observer.break_hold(observer.holders("starving")[0].token, reason="test", stop_within=0)
        assert program.line() == "lost"


def test_callback_runs_if_a_thread_of_gevents_pool_is_checking_the_lock(environment, observer):
    script = """
    import gevent, threading

    def work():
        c_call()
        lock.owned
        ctypes.CDLL(None).write(writer, b".", 1)

    reader, writer = os.pipe()
    lock, called = LockdClient().lock("pool", ttl=600), threading.Event()
    lock.acquire()
    lock.on_lost(called.set)
    gevent.get_hub().threadpool.spawn(work)
    ctypes.CDLL(None).read(reader, ctypes.create_string_buffer(1), 1)  # No greenlet runs meanwhile.
    print(called.wait(60))
    """
    with holder(script, environment, first=PATCH["gevent"]) as program:
        program.wait_until_busy()
        observer.break_hold(observer.holders("pool")[0].token, reason="test", stop_within=0)
        sleep_in_real_time(1)
        assert program.go_on() == "True"
