"""Runs the backup command of docs/workflows/copying.md beside a handover of InnoDB tables."""

import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.mysql.copy import Copy
from lockd.workflows.handover import build_workflow
from lockd_client import LockdClient
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import blocks
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.inline import run_job

TABLES, ROWS = 3, 10_000  # A dump of these does not fit into a pipe.


def create(database: Address, version: str) -> Address:
    with open_session(samples.make(database, 1), write=True) as execute:
        for number in range(TABLES):
            execute(f"CREATE TABLE t{number} (id INT PRIMARY KEY, version TEXT) ENGINE=InnoDB")
            execute(f"INSERT INTO t{number} SELECT seq, 'version-{version}' FROM seq_1_to_{ROWS}")
    return database


def rows_by_version(dump: str) -> Counter[str]:
    return Counter(re.findall(r"'version-(\w+)'", dump))


@contextmanager
def backup(target: Address, service: Service) -> Iterator[subprocess.Popen[bytes]]:
    """Starts the page's command in the service's folder, and checks at the end that it has succeeded."""
    (command,) = blocks("workflows/copying.md", "Backing up a target", "sh")
    command = command.replace(f"mysql://staging:3306/{samples.CORE}", target.resource)
    command = command.replace("staging", target.host).replace(samples.CORE, target.name)
    options = f"[client]\nuser={target.user}\npassword={target.password}\nport={target.port}\n"
    (service.folder / ".my.cnf").write_text(options)
    environment = {
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "HOME": str(service.folder),
        "LOCKD_CONFIG": os.devnull,
        "LOCKD_ENDPOINTS": ",".join(service.client.endpoints),
    }
    with subprocess.Popen(["sh", "-c", f"exec {command}"], cwd=service.folder, env=environment) as process:
        try:
            yield process
            assert process.wait(TIMEOUT_S) == 0
        finally:
            process.terminate()


@pytest.fixture
def service(tmp_path: Path, lockd_client: LockdClient) -> Iterator[Service]:
    service = Service(tmp_path, lockd_client)
    with closing(service.jobs.database):
        yield service


@pytest.fixture
def target(mariadb, new_name, service) -> Address:
    """Returns a database of the version `old`, for which the handover `correction` is queued."""
    target = create(mariadb.with_name(new_name()), "old")
    service.submit(create(mariadb.with_name(f"my_{target.name}"), "new"), "correction", target)
    return target


def test_backup_that_starts_during_a_copy_has_all_rows_of_the_new_version(service, target, monkeypatch):
    def start_backup_first(copy: Copy, copy_rows=Copy._copy_rows) -> None:
        process = running.enter_context(backup(target, service))
        eventually(lambda: service.client.get(target.resource).waiters or process.poll() is not None)
        copy_rows(copy)

    monkeypatch.setattr(Copy, "_copy_rows", start_backup_first)
    with ExitStack() as running:
        run_job(service.jobs, service.client, build_workflow(service.settings), "correction")
    assert service.job("correction").state == "SUCCEEDED"
    assert rows_by_version((service.folder / "backup.sql").read_text()) == {"new": TABLES * ROWS}


def test_backup_that_a_handover_follows_has_all_rows_of_the_old_version(service, target):
    pipe = service.folder / "backup.sql"
    os.mkfifo(pipe)
    with ExitStack() as running:
        running.enter_context(backup(target, service))
        dump = running.enter_context(pipe.open())
        service.workers.start()
        running.callback(service.workers.stop)
        eventually(lambda: service.job("correction").waits_for or service.job("correction").ended)
        assert service.job("correction").ended is None
        assert rows_by_version(dump.read()) == {"old": TABLES * ROWS}
        assert service.ended("correction").state == "SUCCEEDED"
