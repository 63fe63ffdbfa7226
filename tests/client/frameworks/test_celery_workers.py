"""Runs the Celery guide with real prefork workers and beats, and kills them."""

import contextlib
import os
import random
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

from lockd_client import LockdClient
from tests.client.adapters.peers import redis_server
from tests.client.frameworks.guides import IS_FULL_SIZE, Project
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.proxy import Proxy
from tests.workflows.rabbitmq import RabbitMQ

pytestmark = [pytest.mark.needs("RabbitMQ"), pytest.mark.slow]

TASKS = 200 if IS_FULL_SIZE else 8  # of each of the three kinds
PROCESS_KILLS, WORKER_KILLS = (30, 6) if IS_FULL_SIZE else (2, 0)
"""A whole worker is killed only with RabbitMQ, because Redis redelivers its messages minutes later."""
DRAINED_WITHIN_S = 400.0

SHOP = """
import time
from witness import alone


def work(name, what):
    with alone(name, what):
        time.sleep(0.1)


def write_prices(supplier, url, fence):
    work(supplier, url)


def render(document, renderer):
    work(f"renderer-{renderer}", document)


def write_report():
    work("report", "report")


def reindex(product):
    work(product, product)
"""

SENDER = """
import sys, tasks

for number in range(int(sys.argv[1])):
    tasks.import_prices.delay(f"supplier-{number % 3}", f"url-{number}")
    tasks.render.delay(f"document-{number}")
    assert tasks.reindex.delay(f"product-{number}").id == tasks.reindex.delay(product=f"product-{number}").id
"""


class Processes:
    """Starts Celery's programs, each in its own process group, and kills them at the end."""

    def __init__(self, project: Project) -> None:
        self.project = project
        self.started: list[subprocess.Popen[bytes]] = []

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "celery", "--app", "tasks", *arguments, "--loglevel", "INFO"]
        with (self.project.folder / f"log-{len(self.started)}").open("wb") as log:
            process = subprocess.Popen(
                command,
                cwd=self.project.folder,
                env=self.project.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.started.append(process)
        return process

    def worker(self) -> subprocess.Popen[bytes]:
        quiet = ("--without-gossip", "--without-mingle", "--without-heartbeat")
        return self.start("worker", "--pool", "prefork", "--concurrency", "4", "-n", f"w{len(self.started)}", *quiet)

    def beat(self, *arguments: str) -> subprocess.Popen[bytes]:
        return self.start("beat", "--schedule", f"schedule-{len(self.started)}", *arguments)

    def log(self, process: subprocess.Popen[bytes]) -> str:
        return (self.project.folder / f"log-{self.started.index(process)}").read_text()

    def kill(self, process: subprocess.Popen[bytes]) -> None:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


QUORUM_QUEUES = """
from kombu import Exchange, Queue

name = app.conf.task_default_queue
app.conf.task_queues = [
    Queue(each, Exchange(name, "topic"), each, queue_arguments={"x-queue-type": "quorum"})
    for each in (name, f"{name}-routed")
]
app.conf.broker_transport_options = {"confirm_publish": True}
"""


@pytest.fixture(scope="module")
def rabbitmq(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with RabbitMQ(tmp_path_factory.mktemp("rabbitmq")) as server:
        yield server.url


@pytest.fixture(scope="module")
def redis() -> Iterator[str]:
    with redis_server() as server:
        yield f"redis://127.0.0.1:{server.port}"


@pytest.fixture
def broker() -> str:
    """Provides the kind of broker, which a test can replace with a parameter."""
    return "rabbitmq" if IS_FULL_SIZE else "redis"


@pytest.fixture
def celery(tmp_path: Path, endpoints: str, broker: str, request: pytest.FixtureRequest) -> Iterator[Processes]:
    ttl = 5  # The locks of a killed worker expire in real time.
    faster = {
        "redis://localhost": request.getfixturevalue("redis" if broker == "redis" else "rabbitmq"),
        "Task, bind=True": f"Task, lock_ttl={ttl}, lock_retry_delay={2 if IS_FULL_SIZE else 0.5}, bind=True",
        "base=UniqueTask": f"base=UniqueTask, lock_ttl={ttl}, lock_retry_delay=0.5",
        '"schedule": 600': '"schedule": 1',
    }
    project = Project(tmp_path, "python/celery.md", endpoints, {"shop.py": SHOP, "send.py": SENDER}, faster)
    project.append("tasks.py", f"app.conf.update(lockd_beat_ttl={ttl}, task_default_queue={uuid.uuid4().hex!r})")
    project.append("tasks.py", "app.conf.worker_enable_remote_control = False")
    if broker == "quorum queues":
        project.append("tasks.py", QUORUM_QUEUES)
    processes = Processes(project)
    yield processes
    for process in processes.started:
        processes.kill(process)


@pytest.mark.parametrize("broker", ["rabbitmq", "quorum queues"] if IS_FULL_SIZE else ["redis"])
def test_killed_workers_cause_no_overlap_and_lose_no_task_or_lock(celery: Processes, observer: LockdClient) -> None:
    project, seed = celery.project, random.Random(1)
    project.run("send", str(TASKS))
    assert len(list(observer.list("shop/task/"))) == TASKS
    workers = [celery.worker() for _ in range(2 if IS_FULL_SIZE else 1)]

    def have_begun(count: int) -> bool:
        return len(project.records("begun")) >= count

    kills = ["process"] * PROCESS_KILLS + ["worker"] * WORKER_KILLS
    seed.shuffle(kills)
    for kill in kills:
        count = len(project.records("begun")) + seed.randint(1, TASKS // 8 + 1)
        eventually(partial(have_begun, count), DRAINED_WITHIN_S)
        pid = int(project.records("begun")[-1][-1])
        with contextlib.suppress(ProcessLookupError):
            (worker,) = [worker for worker in workers if worker.pid == os.getpgid(pid)]
            if kill == "process":
                os.kill(pid, signal.SIGKILL)
            else:
                celery.kill(worker)
                workers[workers.index(worker)] = celery.worker()

    expected = {f"{kind}-{number}" for kind in ("url", "document", "product") for number in range(TASKS)}
    eventually(lambda: {what for _, what in project.records("done")} == expected, DRAINED_WITHIN_S, every_s=0.2)
    eventually(lambda: not list(observer.list()), every_s=0.2)
    begun, done = project.records("begun"), project.records("done")
    summary = f"{len(expected)} tasks, {len(kills)} kills, {len(begun) - len(done)} interrupted, {len(done)} completed"
    print(summary)  # noqa: T201  # `make suite NAME=frameworks` shows it.
    assert project.records("overlaps") == []
    assert {name for name, _ in done if name.startswith("renderer")} <= {f"renderer-{slot}" for slot in range(3)}
    assert len(done) - len(expected) <= PROCESS_KILLS + 4 * WORKER_KILLS  # Only a kill makes a task run again.
    assert "raised unexpected" not in "".join(map(celery.log, celery.started))


def test_standby_celery_beat_sends_tasks_only_after_the_active_one_is_killed(
    celery: Processes, observer: LockdClient
) -> None:
    def sent(beat: subprocess.Popen[bytes]) -> int:
        return celery.log(beat).count("Sending due task reindex")

    beats = [celery.beat() for _ in range(2)]
    eventually(lambda: all("beat: Starting" in celery.log(beat) for beat in beats))
    before = sum(map(sent, beats))
    eventually(lambda: sum(map(sent, beats)) >= before + 3)
    standby, active = sorted(beats, key=sent)
    assert sent(standby) == 0
    celery.kill(active)
    eventually(lambda: sent(standby))
    standby.terminate()
    assert standby.wait(TIMEOUT_S) == 0
    assert not observer.is_locked("shop/beat")
    for marker in observer.list():  # No worker has taken the queued task.
        observer.unlock(marker.token)


UNRULY = """
import os, time
from witness import record

@app.task(base=UniqueTask, lock_ttl=2, lock_retry_delay=0.5, run_attempts=2)
def crash():
    record("crashes", "begun")
    os.kill(os.getpid(), 9)

@app.task(base=UniqueTask, lock_ttl=600, unique_name="hang/{how}")
def hang(how):
    record("hanging", how)
    time.sleep(600)

app.conf.worker_enable_remote_control = True
"""

UNRULY_SENDER = """
import tasks

tasks.crash.delay()
tasks.hang.apply_async(["time-limit"], time_limit=5)
tasks.hang.apply_async(["countdown"], task_id="countdown", countdown=600)
tasks.hang.apply_async(["terminated"], task_id="terminated")
tasks.correct_prices.delay("acme", "correction")
for _ in range(2):
    tasks.report.delay()
"""


def test_tasks_that_crash_hang_or_are_revoked_end_and_can_be_queued_again(celery: Processes, observer: LockdClient):
    project = celery.project
    project.append("tasks.py", UNRULY)
    project.append("unruly.py", UNRULY_SENDER)
    project.append("revoke.py", "import tasks; tasks.app.control.terminate(['countdown', 'terminated'], signal='KILL')")
    project.run("unruly")
    worker = celery.worker()
    eventually(lambda: ["terminated"] in project.records("hanging"))
    project.run("revoke")
    eventually(lambda: "AttemptsExhausted" in celery.log(worker))
    eventually(lambda: not [each for each in observer.list() if each.name.endswith("/queued")])
    eventually(lambda: celery.log(worker).count("succeeded in") == 3)
    assert len(project.records("crashes")) == 2
    assert sorted(project.records("done")) == [["acme", "correction"], ["report", "report"]]
    for holder in observer.list():  # These are the locks of the killed processes.
        observer.unlock(holder.token)


POSTPONEMENTS = 8 if IS_FULL_SIZE else 3

ROUTED = """
from witness import record

@app.task(base=UniqueTask, bind=True, lock_name="shop/held", lock_retry_delay=0.3)
def routed(self, how):
    if not self.request.retries:
        raise self.retry(countdown=1)
    record("routed", how)
"""

ROUTED_SENDER = """
import tasks

name = tasks.name
with tasks.app.connection_for_write() as connection:
    tasks.app.amqp.queues[f"{name}-routed"](connection).declare()
for _ in range(2):
    tasks.routed.apply_async(["by-queue"], queue=f"{name}-routed")
tasks.routed.apply_async(["by-key"], exchange=name, routing_key=f"{name}-routed")
"""


@pytest.mark.parametrize("broker", ["quorum queues"])
def test_task_that_is_postponed_repeatedly_on_quorum_queues_returns_to_its_queue_and_runs_once(
    celery: Processes, observer: LockdClient
) -> None:
    project = celery.project
    project.append("tasks.py", ROUTED)
    project.append("tasks.py", "app.select_queues([f'{name}-routed'])")  # Nobody reads the default queue.
    project.append("route.py", ROUTED_SENDER)
    with observer.lock("shop/held", ttl=600):
        worker = celery.worker()
        eventually(lambda: " ready." in celery.log(worker))  # It has declared the delay queues.
        project.run("route")
        eventually(lambda: celery.log(worker).count("retry: Retry in") >= 3 * POSTPONEMENTS, every_s=0.2)
    eventually(lambda: celery.log(worker).count("succeeded in") == 2 and not list(observer.list()), every_s=0.2)
    assert sorted(project.records("routed")) == [["by-key"], ["by-queue"]]


RESENDER = """
import redis, tasks

tasks.app.conf.broker_transport_options = {"global_keyprefix": "shop:"}
client, queue = redis.Redis.from_url(tasks.app.conf.broker_url), f"shop:{tasks.app.conf.task_default_queue}"
for _ in range(5):
    tasks.reindex.delay("plain"), tasks.reindex.apply_async(["urgent"], priority=6)
print(sum(map(client.llen, client.keys(f"{queue}*"))))
client.delete(*client.keys(f"{queue}*"))
tasks.render.delay("other")
for _ in range(5):
    tasks.reindex.delay("plain"), tasks.reindex.apply_async(["urgent"], priority=6)
print(sum(map(client.llen, client.keys(f"{queue}*"))))
"""


@pytest.mark.parametrize("broker", ["redis"])
def test_unique_task_is_resent_on_redis_only_if_its_message_is_gone(celery: Processes, observer: LockdClient) -> None:
    celery.project.append("resend.py", RESENDER)
    assert celery.project.run("resend").split() == ["2", "3"]
    for marker in observer.list():
        observer.unlock(marker.token)


REVOKED = 5000 if IS_FULL_SIZE else 60
HEARTBEAT_S = 1

REMINDERS = """
import time
from celery import signals
from witness import record

@app.task(base=UniqueTask)
def remind(number):
    record("reminded", number)

@signals.heartbeat_sent.connect
def note_heartbeat(**_):
    record("heartbeats", time.monotonic())

app.conf.worker_enable_remote_control = True
app.conf.worker_prefetch_multiplier = 0  # Otherwise the worker takes only a few delayed tasks a second.
"""

REMINDER_SENDER = """
import sys, tasks
from concurrent.futures import ThreadPoolExecutor

def send(number):
    tasks.remind.apply_async([number], task_id=f"{sys.argv[1]}/{number}", countdown=1500)

tasks.app.finalize()
with ThreadPoolExecutor(8) as pool:
    list(pool.map(send, range(int(sys.argv[2]))))
"""

REVOKER = """
import sys, tasks
from celery import Celery

control = Celery(broker=tasks.app.conf.broker_url).control  # It has no UniqueTask, so only the worker tells lockd.
ids = [f"{sys.argv[1]}/{number}" for number in range(int(sys.argv[2]))]
for each in ids if sys.argv[3] == "one by one" else [ids]:
    control.revoke(each)
"""


@pytest.mark.parametrize("broker", ["rabbitmq"])
@pytest.mark.parametrize("how", ["at once", "one by one", "in an outage"] if IS_FULL_SIZE else ["in an outage"])
def test_revoking_many_tasks_delays_no_heartbeat(celery: Processes, observer: LockdClient, how: str) -> None:
    """In an outage, a worker that called lockd from its main loop would stop, however fast the machine is."""
    project, batch = celery.project, uuid.uuid4().hex
    project.append("tasks.py", REMINDERS)
    project.append("remind.py", REMINDER_SENDER)
    project.append("revoke.py", REVOKER)
    with project.start("remind", batch, str(REVOKED)) as sender:
        output, _ = sender.communicate(timeout=DRAINED_WITHIN_S)
    assert (sender.returncode, len(list(observer.list("shop/task/")))) == (0, REVOKED), output

    def heartbeats() -> list[float]:
        return [float(sent) for (sent,) in project.records("heartbeats")]

    def wait_for_heartbeat() -> None:
        now = time.monotonic()
        eventually(lambda: max(heartbeats(), default=0) > now, DRAINED_WITHIN_S, every_s=0.1)

    with Proxy(int(observer.endpoints[0].rpartition(":")[2])) as proxy:
        if how == "in an outage":
            project.append("tasks.py", f"app.conf.lockd_options = dict(endpoints={proxy.endpoint!r}, timeout=3600)")
        worker = celery.start("worker", "--concurrency=1", f"--heartbeat-interval={HEARTBEAT_S}", "--without-mingle")
        eventually(lambda: celery.log(worker).count("] received") == REVOKED, DRAINED_WITHIN_S, every_s=0.2)
        wait_for_heartbeat()
        began = heartbeats()[-1]
        with proxy.blocked():
            project.run("revoke", batch, str(REVOKED), how)
            eventually(lambda: celery.log(worker).count("Discarding revoked") == REVOKED, DRAINED_WITHIN_S, every_s=0.2)
            wait_for_heartbeat()
        eventually(lambda: next(observer.list("shop/task/"), None) is None, DRAINED_WITHIN_S, every_s=0.5)
        wait_for_heartbeat()
        worker.terminate()  # It finishes its calls to lockd before it exits.
        assert worker.wait(DRAINED_WITHIN_S) == 0

    sent = [each for each in heartbeats() if each >= began]
    longest = max(later - earlier for earlier, later in pairwise(sent))
    summary = f"{REVOKED} tasks revoked {how} in {sent[-1] - began:.0f} s, heartbeats at most {longest:.2f} s apart"
    print(summary)  # noqa: T201  # `make suite NAME=frameworks` shows it.
    assert sum(record.succeeded for record in observer.runs(f"shop/revoked/{batch}/")) == REVOKED
    assert project.records("reminded") == []
    if IS_FULL_SIZE:  # The small test shares its machine, which can stall.
        assert longest < 2 * HEARTBEAT_S
