"""Runs contenders.py under real application servers and process pools.

`make suite NAME=frameworks` adds Apache, Dask and joblib to those that CI runs.
"""

import http.client
import os
import signal
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.client.frameworks.guides import IS_FULL_SIZE
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port
from tests.support.servers import serving
from tests.support.tiers import mostly_long

pytestmark = [pytest.mark.external, pytest.mark.slow]

JOBS, WORKERS = (2000, 4) if IS_FULL_SIZE else (40, 2)
POOLS = ["forkserver", "fork", "spawn", *(["dask", "joblib"] if IS_FULL_SIZE else [])]
PROGRAM = Path(__file__).with_name("contenders.py")
EXTRAS = Path(sys.prefix, "frameworks")
"""`make suite NAME=frameworks` installs its additional packages here."""
UWSGI = Path(sys.executable).with_name("uwsgi")
APACHE = """
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule wsgi_module {module}
ServerName 127.0.0.1
Listen {address}
User nobody
Group nogroup
PidFile {folder}/pid
ErrorLog {folder}/log
DefaultRuntimeDir {folder}
WSGISocketPrefix {folder}/wsgi
WSGIPythonHome {prefix}
WSGIDaemonProcess app processes={workers} threads=4
WSGIScriptAlias / {program}
"""


@pytest.fixture
def folder(endpoints, monkeypatch):
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o777)  # Apache's workers never run as root.
        monkeypatch.setenv("CONTENDERS_FOLDER", name)
        monkeypatch.setenv("LOCKD_ENDPOINTS", endpoints)
        yield Path(name)


def uwsgi(_folder, address):
    if not UWSGI.exists():
        pytest.skip("uWSGI is not installed: make uwsgi")
    options = ["--master", "--processes", str(WORKERS), "--need-app", "--die-on-term", "--home", sys.prefix]
    return [str(UWSGI), "--http-socket", address, "--wsgi-file", str(PROGRAM), *options]


def gunicorn(_folder, address):
    options = ["--preload", "--no-control-socket", "--workers", str(WORKERS), "--pythonpath", str(PROGRAM.parent)]
    return [sys.executable, "-m", "gunicorn", "--bind", address, *options, "contenders"]


def apache(folder, address):
    (module,) = EXTRAS.glob("mod_wsgi/**/mod_wsgi*.so")
    text = APACHE.format(
        address=address, folder=folder, prefix=sys.prefix, workers=WORKERS, program=PROGRAM, module=module
    )
    (folder / "apache.conf").write_text(text)
    return ["/usr/sbin/apache2", "-D", "FOREGROUND", "-f", str(folder / "apache.conf")]


def answers_of(server, folder, *options):
    """Starts a server, sends it all jobs, and returns the distinct answers."""
    port = free_port()

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def get(number):
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        try:
            connection.request("GET", f"/{number}")
            return connection.getresponse().read().decode()
        finally:
            connection.close()

    command = [*server(folder, f"127.0.0.1:{port}"), *options]
    with serving(command, folder, is_listening, ended_by=signal.SIGTERM), ThreadPoolExecutor(8) as callers:
        return set(callers.map(get, range(JOBS)))


def check_jobs(folder, observer):
    """Checks that each job ran once with a fencing token of its own, and that no lock is left."""
    rows = [line.split() for line in (folder / "done").read_text().splitlines()]
    assert sorted(int(number) for _, _, number, _ in rows) == list(range(JOBS))
    for lock in {name for name, *_ in rows}:
        tokens = [int(token) for name, token, *_ in rows if name == lock]
        assert tokens == sorted(set(tokens))
    assert list(observer.list()) == []


MAIN_INTERPRETER, DAEMON = ["-c", "WSGIApplicationGroup %{GLOBAL}"], ["-c", "WSGIProcessGroup app"]
SERVERS = {"uwsgi": (uwsgi, []), "uwsgi with threads": (uwsgi, ["--threads", "4"])}
SERVERS["gunicorn"] = gunicorn, []
if IS_FULL_SIZE:
    SERVERS["mod_wsgi embedded"] = apache, MAIN_INTERPRETER
    SERVERS["mod_wsgi daemon"] = apache, MAIN_INTERPRETER + DAEMON
    SERVERS["mod_wsgi sub-interpreter"] = apache, []


@pytest.mark.needs("uWSGI")
@pytest.mark.parametrize("name", SERVERS)
def test_web_server_workers_never_hold_the_same_lock_at_once(folder, observer, name):
    server, options = SERVERS[name]
    assert answers_of(server, folder, *options) == {"ok"}, (folder / "log").read_text()
    check_jobs(folder, observer)


@pytest.mark.needs("uWSGI")
def test_uwsgi_workers_can_use_a_client_that_their_parent_has_connected(folder, observer, monkeypatch):
    monkeypatch.setenv("CONTENDERS_CONNECT", "1")
    assert answers_of(uwsgi, folder, "--enable-threads") == {"ok"}
    check_jobs(folder, observer)


HOLDS_A_LOCK_AT_IMPORT = """
import ctypes
from lockd_client import LockdClient

client = LockdClient()
lock = client.lock("scheduler")
lock.acquire()

def application(environ, start_response):
    with client.lock(environ["PATH_INFO"], ttl=6) as own:
        ctypes.PyDLL(None).sleep(8 if environ["PATH_INFO"] == "/0" else 0)
        start_response("200 OK", [])
        return [str(own.owned).encode()]
"""


@pytest.mark.needs("uWSGI")
def test_uwsgi_worker_keeps_its_lock_in_a_c_call_while_its_parent_holds_another(folder, observer):
    program = folder / "scheduler.py"
    program.write_text(HOLDS_A_LOCK_AT_IMPORT)
    try:
        assert answers_of(uwsgi, folder, "--enable-threads", "--wsgi-file", str(program)) == {"True"}
    finally:
        for holder in observer.holders("scheduler"):
            observer.break_hold(holder.token, reason="The test has ended.", stop_within=0)


@pytest.mark.parametrize("kind", mostly_long(POOLS, in_gate=2))
def test_workers_of_a_pool_use_pickled_clients_and_locks(folder, observer, monkeypatch, kind):
    monkeypatch.setenv("CONTENDERS_CONNECT", "1")
    monkeypatch.setenv("PYTHONPATH", str(EXTRAS))
    command = [sys.executable, str(PROGRAM), kind, str(WORKERS), str(JOBS)]
    done = subprocess.run(command, capture_output=True, text=True, cwd=folder, timeout=5 * TIMEOUT_S, check=False)
    assert (done.returncode, done.stdout) == (0, "held by parent\n"), done.stderr
    check_jobs(folder, observer)
