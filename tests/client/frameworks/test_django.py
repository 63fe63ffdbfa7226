"""Tests lockd_client.django in this process, with SQLite and an in-process node."""

import asyncio
import io
import pickle
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from celery import Celery
from celery.app.trace import trace_task
from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, CommandError, call_command
from django.db import IntegrityError, connection, connections, transaction
from django.test import override_settings

from lockd.testing import InProcessLockd
from lockd_client import (
    DeadlockError,
    InvalidArgument,
    LockdClient,
    LockLost,
    LockTimeout,
    Unavailable,
    clock,
    current_lock,
)
from lockd_client.celery import UniqueTask, _revocations
from lockd_client.django import LockedCommandMixin, atomic_lock, get_async_client, get_client
from tests.client.frameworks.django_settings import configure_django
from tests.support.eventually import eventually
from tests.support.ports import free_port

COMMAND_LOCK = "django/command/test_django"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessLockd]:
    configure_django(tmp_path_factory)
    with InProcessLockd() as server:
        yield server


@pytest.fixture(autouse=True)
def project(server: InProcessLockd) -> Iterator[None]:
    execute("DROP TABLE IF EXISTS item")
    execute("CREATE TABLE item (id INTEGER PRIMARY KEY, other INTEGER REFERENCES item DEFERRABLE INITIALLY DEFERRED)")
    with override_settings(LOCKD={"ENDPOINTS": server.endpoint, "PREFIX": "django/"}):
        yield
        assert list(get_client().list()) == []
    connections.close_all()


@pytest.fixture
def other(server: InProcessLockd) -> Iterator[LockdClient]:
    with server.client() as client:
        yield client


def execute(statement: str) -> list[Any]:
    with connection.cursor() as cursor:
        return list(cursor.execute(statement).fetchall())


def insert() -> None:
    execute("INSERT INTO item DEFAULT VALUES")


def rows() -> int:
    return len(execute("SELECT * FROM item"))


# ---- settings


def test_celery_task_sent_on_commit_takes_its_lock_using_the_django_settings(other: LockdClient) -> None:
    app, held = Celery(broker="memory://", set_as_current=False, fixups=[], task_always_eager=True), []

    @app.task(base=UniqueTask, lock_name="{name}", shared=False)
    def job(name):
        held.append(other.is_locked(name))

    with transaction.atomic():
        job.delay_on_commit("a")
        job.apply_async_on_commit(["b"])
        assert held == []
    assert held == [True, True]


def test_django_clients_are_cached_until_the_lockd_setting_changes(server: InProcessLockd) -> None:
    assert get_client() is get_client()
    assert get_async_client() is get_async_client()
    with override_settings(LOCKD={"ENDPOINTS": ["127.0.0.1:1", "127.0.0.1:2"]}):
        assert get_client().endpoints == get_async_client().endpoints == ("127.0.0.1:1", "127.0.0.1:2")
    assert get_client().endpoints == (server.endpoint,)


@pytest.mark.parametrize(
    ("setting", "text"),
    [
        ("127.0.0.1", "must be a dict"),
        ({"ENDPOINT": "a"}, "unknown key 'ENDPOINT'; the keys are ENDPOINTS, "),
        ({"PREFIX": None}, "must be a str"),
        ({"TIMEOUT": 0}, "settings.LOCKD: timeout must be more than 0"),
    ],
)
def test_invalid_setting_raises_improperly_configured_with_the_cause(setting: object, text: str) -> None:
    with override_settings(LOCKD=setting), pytest.raises(ImproperlyConfigured, match=text):
        get_client()


# ---- transactions


def test_atomic_lock_is_released_after_the_commit_and_before_on_commit_callbacks(server: InProcessLockd) -> None:
    seen = []
    with atomic_lock("a") as lock:
        insert()
        transaction.on_commit(lambda: seen.append(server.holders("a")))
        assert [holder.token for holder in server.holders("a")] == [lock.token]
    assert (seen, rows()) == ([()], 1)


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_atomic_lock_is_still_held_when_the_database_ends_the_transaction(other, monkeypatch, ending):
    end = getattr(connection, f"_{ending}")
    was_locked = []

    def end_and_check():
        end()
        was_locked.append(other.is_locked("a"))

    monkeypatch.setattr(connections["default"], f"_{ending}", end_and_check)
    with atomic_lock("a"):
        insert()
        transaction.set_rollback(ending == "rollback")
    assert was_locked == [True]


@pytest.mark.parametrize("commits", [True, False])
def test_django_atomic_lock_is_held_until_the_outer_transaction_ends(server: InProcessLockd, commits: bool) -> None:
    with transaction.atomic():
        for _ in range(2):
            with atomic_lock("a"):
                insert()
        assert server.holders("a")
        transaction.set_rollback(not commits)
    assert (server.holders("a"), rows()) == ((), 2 if commits else 0)


def test_exception_rolls_back_the_transaction_and_releases_the_lock(server: InProcessLockd) -> None:
    @atomic_lock("a")
    def fail() -> None:
        insert()
        raise ZeroDivisionError

    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            fail()
    assert (server.holders("a"), rows()) == ((), 0)


def test_atomic_lock_refuses_to_decorate_a_coroutine_or_generator_function() -> None:
    async def coroutine() -> None: ...

    def generator() -> Iterator[None]:
        yield

    with pytest.raises(InvalidArgument, match="is a coroutine function"):
        atomic_lock("a")(coroutine)
    with pytest.raises(InvalidArgument, match="is a generator"):
        atomic_lock("a")(generator)


def test_atomic_lock_without_parentheses_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="@atomic_lock on print needs parentheses"):
        atomic_lock(print)  # type: ignore[arg-type]  # This is the mistake.


def test_function_under_atomic_lock_finds_its_lock(server: InProcessLockd) -> None:
    assert atomic_lock("a")(lambda: current_lock().token == server.holders("a")[0].token)()


def test_django_atomic_lock_is_released_if_the_database_commit_fails(server: InProcessLockd) -> None:
    with pytest.raises(IntegrityError), transaction.atomic(), atomic_lock("a"):
        execute("INSERT INTO item VALUES (1, 99)")
    assert (server.holders("a"), rows()) == ((), 0)


def test_atomic_lock_is_held_until_its_block_ends_if_the_database_connection_closes(server: InProcessLockd) -> None:
    with transaction.atomic():
        with atomic_lock("a"):
            connection.close()
            assert server.holders("a")
        assert not server.holders("a")


def test_with_autocommit_off_the_lock_lasts_until_the_manual_commit(server: InProcessLockd) -> None:
    transaction.set_autocommit(False)
    with atomic_lock("a"):
        insert()
    assert server.holders("a")
    transaction.commit()
    assert not server.holders("a")


@pytest.mark.parametrize("where", ["inside the block", "after the block"])
def test_a_lost_lock_prevents_the_commit(server: InProcessLockd, where: str) -> None:
    committed = []
    with pytest.raises(LockLost), transaction.atomic():
        transaction.on_commit(lambda: committed.append(True))
        with atomic_lock("a") as lock:
            insert()
            if where == "inside the block":
                server.lose(lock)
        server.lose(lock)
    assert (committed, rows()) == ([], 0)
    with atomic_lock("a"):
        insert()
    assert rows() == 1


@pytest.mark.slow
def test_unique_task_can_be_queued_and_revoked_in_a_transaction() -> None:
    app = Celery(broker="memory://", set_as_current=False, fixups=[])
    app.conf.update(task_default_queue="revoked in a transaction", lockd_prefix="shop/")
    task = app.task(base=UniqueTask, shared=False, lazy=False)(rows)
    with transaction.atomic():
        first = task.delay()
        app.control.revoke(first.id)
        assert get_client().run_record(f"shop/revoked/{first.id}", _revocations.KEY)
        second = task.delay()
        task._marker_for((), {}).free(second.id)
        assert list(get_client().list()) == []
    assert second.id != first.id


def test_a_timeout_leaves_the_outer_transaction_usable(other: LockdClient) -> None:
    with other.lock("a"), transaction.atomic():
        with pytest.raises(LockTimeout), atomic_lock("a", wait=0):
            pytest.fail("the block ran")
        insert()
    assert rows() == 1


@pytest.mark.parametrize("tree", [False, True])
def test_atomic_lock_rolls_back_if_the_lock_was_force_released_without_the_client_noticing(other, tree):
    with pytest.raises(LockLost), atomic_lock("a", tree=tree) as lock:
        insert()
        other.break_hold(lock.token, reason="slow", stop_within=0)
    assert rows() == 0


def test_transaction_is_rolled_back_if_the_cluster_cannot_confirm_its_lock(monkeypatch):
    def fail(*_):
        raise Unavailable

    monkeypatch.setattr(get_client(), "check_token", fail)
    with pytest.raises(Unavailable), atomic_lock("a"):
        insert()
    assert rows() == 0


def test_transaction_is_rolled_back_if_its_lease_ends_while_the_cluster_confirms_it(server, monkeypatch):
    def confirm_too_late(*_):
        server.lose(lock)
        return True

    monkeypatch.setattr(get_client(), "check_token", confirm_too_late)
    with pytest.raises(LockLost), atomic_lock("a") as lock:
        insert()
    assert rows() == 0


REQUESTS = [
    {"name": name, "tree": tree, "shared": shared}
    for name, tree in (("a/", True), ("a/b", True), ("a/b", False))
    for shared in (False, True)
]


@pytest.mark.slow
@pytest.mark.parametrize("first", REQUESTS, ids=str)
def test_transaction_holds_both_of_two_overlapping_locks(other, first):
    for second in REQUESTS:
        with transaction.atomic():
            for request in (first, second):
                with atomic_lock(**request, wait=0):
                    insert()
            for request in (first, second):
                name = str(request["name"]) + ("x" if request["tree"] else "")
                assert not other.lock(name, shared=not request["shared"]).acquire(blocking=False)
    assert rows() == 2 * len(REQUESTS)


def test_tree_lock_over_several_held_locks_is_refused_with_advice():
    with atomic_lock("a/1"), atomic_lock("a/2"), pytest.raises(DeadlockError, match="tree lock first"):
        atomic_lock("a/", tree=True).__enter__()


def test_atomic_lock_used_on_two_databases_is_held_until_both_transactions_end(server):
    with transaction.atomic("archive"):
        with atomic_lock("a"), atomic_lock("a", using="archive", wait=0):
            insert()
        assert server.holders("a")
    assert not server.holders("a")


def test_upgrade_that_times_out_keeps_the_shared_lock(server, other):
    with other.lock("a", shared=True), atomic_lock("a", shared=True):
        with pytest.raises(LockTimeout), atomic_lock("a", wait=0):
            pytest.fail("the block ran")
        assert len(server.holders("a")) == 2


@pytest.mark.slow
def test_first_of_two_shared_lock_upgrades_waits_and_the_second_raises_deadlock_error(other):
    def read_then_write():
        with atomic_lock("a", shared=True), atomic_lock("a"):
            insert()
        connection.close()

    with ThreadPoolExecutor(1) as pool:
        with pytest.raises(DeadlockError, match="Two transactions"), atomic_lock("a", shared=True):
            first = pool.submit(read_then_write)
            eventually(lambda: list(other.list("django/upgrade/")))
            read_then_write()
        first.result(60)
    assert rows() == 1


# ---- async views

IN_THREAD = {
    "sync_to_async": lambda work: sync_to_async(work)(),
    "another thread": lambda work: sync_to_async(work, thread_sensitive=False)(),
    "to_thread": asyncio.to_thread,
    "shielded task": lambda work: asyncio.shield(sync_to_async(work)()),
    "queued call": lambda work: asyncio.gather(sync_to_async(work)(), sync_to_async(work)()),
}


@pytest.mark.anyio
@pytest.mark.parametrize("in_thread", IN_THREAD.values(), ids=IN_THREAD)
@pytest.mark.parametrize("kind", ["lock", "reentrant", "semaphore"])
@pytest.mark.slow_but_first
async def test_cancelled_django_view_holds_its_lock_until_its_work_in_a_thread_ends(in_thread, kind):
    client, started, may_end = get_async_client(), threading.Event(), threading.Event()
    lock = client.semaphore("a", slots=1) if kind == "semaphore" else client.lock("a", reentrant=kind == "reentrant")

    def work():
        started.set()
        may_end.wait(60)

    async def view():
        async with lock:
            await in_thread(work)

    async with client:
        task = asyncio.create_task(view())
        assert await asyncio.to_thread(started.wait, 60)
        try:
            for _ in range(3):
                task.cancel()
                assert not await client.lock("a").acquire(blocking=False)
        finally:
            may_end.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not await client.is_locked("a")


@pytest.mark.anyio
async def test_django_async_lock_does_not_wait_for_background_threads_on_a_normal_exit():
    may_end = threading.Event()
    async with get_async_client() as client, client.lock("a"):
        background = asyncio.get_running_loop().run_in_executor(None, may_end.wait, 60)
    may_end.set()
    assert await background


def test_pickled_async_lock_keeps_its_class():
    lock = get_async_client().lock("a")
    assert type(pickle.loads(pickle.dumps(lock))) is type(lock)  # The data is the test's own.


# ---- management commands


def command(body: Callable[[Any], object] = lambda _: "ran", **attributes: object) -> Any:
    def handle(self: Any, *_: object, **__: object) -> object:
        return body(self)

    members = {"handle": handle, "requires_system_checks": [], "__module__": __name__}
    return type("Command", (LockedCommandMixin, BaseCommand), members | attributes)(stdout=io.StringIO())


def test_django_command_holds_its_lock_while_it_runs(server: InProcessLockd) -> None:
    assert call_command(command(lambda _: server.holders(COMMAND_LOCK)[0].reason)) == "manage.py test_django"


def test_django_command_fails_or_is_skipped_if_its_lock_is_already_held(other: LockdClient) -> None:
    with other.lock(COMMAND_LOCK, owner="ada@host1"):
        with pytest.raises(CommandError, match="held by ada@host1") as raised:
            call_command(command())
        assert raised.value.returncode == 1
        assert call_command(command(skip_if_locked=True)) is None
        assert call_command(command(lock_name="another")) == "ran"


@pytest.mark.parametrize("skipping", [{"skip_if_locked": True}, {"lock_cron": "@yearly"}, {"lock_every": 86_400}])
def test_django_command_that_can_be_skipped_needs_a_prefix_or_a_lock_name(server: InProcessLockd, skipping) -> None:
    with override_settings(LOCKD={"ENDPOINTS": server.endpoint}):
        with pytest.raises(CommandError, match='"PREFIX". is not set'):
            call_command(command(**skipping))
        assert call_command(command(lock_name=str(skipping), **skipping)) == "ran"
        assert call_command(command()) == "ran"


@pytest.mark.parametrize(
    ("attributes", "is_refused"),
    [
        ({"lock_cron": "@yearly"}, True),
        ({"skip_if_locked": True}, True),
        ({}, False),
        ({"lock_cron": "@yearly", "lock_name": "yearly"}, False),
        ({"lock_cron": "@yearly", "get_lock_name": lambda _, **options: options["shop"]}, False),
        ({"lock_cron": "@yearly", "execute": lambda self, **options: setattr(self, "lock_name", "shop")}, False),
    ],
)
def test_deployment_check_fails_if_a_command_lacks_the_prefix_it_needs(monkeypatch, attributes, is_refused) -> None:
    module = SimpleNamespace(Command=type(command(**attributes)))
    monkeypatch.setitem(sys.modules, "shop.management.commands.remind", module)
    monkeypatch.setattr("lockd_client.django.checks.get_commands", lambda: {"broken": "missing", "remind": "shop"})
    check = partial(call_command, "check", deploy=True, tags=["commands"], stdout=io.StringIO())
    check()
    refusal = pytest.raises(CommandError, match=r'manage.py remind: \(lockd.E001\) .*"PREFIX". is not set')
    with override_settings(LOCKD={}), refusal if is_refused else nullcontext():
        check()


def test_checks_that_precede_every_command_do_not_import_other_commands(monkeypatch) -> None:
    imported: list[str] = []
    monkeypatch.setattr("lockd_client.django.checks.get_commands", lambda: {"crawl": "shop"})
    monkeypatch.setattr("lockd_client.django.checks.import_module", imported.append)
    with override_settings(LOCKD={}):
        call_command("check", stdout=io.StringIO())
        assert imported == []
        call_command("check", deploy=True, tags=["commands"], stdout=io.StringIO())
    assert imported == ["shop.management.commands.crawl"]


def test_scheduled_django_command_runs_until_it_returns_once(caplog: pytest.LogCaptureFixture) -> None:
    def exit_cleanly(_: object) -> None:
        raise SystemExit(0)

    schedule: dict[str, Any] = {"lock_name": "yearly", "lock_cron": "@yearly", "lock_timezone": "UTC"}
    with pytest.raises(SystemExit):
        call_command(command(exit_cleanly, **schedule))
    assert "ended with sys.exit(0), so it is not recorded as done" in caplog.text
    assert [call_command(command(**schedule)) for _ in range(2)] == ["ran", None]


def test_paused_django_command_fails_with_who_and_why_instead_of_running(other: LockdClient) -> None:
    schedule: dict[str, Any] = {"lock_name": "paused", "lock_cron": "@yearly", "skip_if_locked": True}
    with pytest.raises(ZeroDivisionError):
        call_command(command(lambda _: 1 / 0, **schedule))
    other.pause_job("paused", 60, reason="repairs", owner="ann")
    with pytest.raises(CommandError, match=r"The command was not run\. .* paused until .* by ann: repairs"):
        call_command(command(**schedule))


@pytest.mark.parametrize(("attributes", "ttl"), [({}, 300), ({"lock_ttl": 30}, 30)])
def test_scheduled_django_command_has_the_default_ttl_of_its_schedule(other: LockdClient, attributes, ttl) -> None:
    name, seen = f"ttl-{ttl}", []
    attributes = {"lock_name": name, "lock_cron": "@yearly", **attributes}
    call_command(command(lambda _: seen.append(other.get(name).holders[0].ttl), **attributes))
    assert seen == [ttl]


def test_scheduled_django_command_fails_if_another_schedule_has_done_its_run(monkeypatch) -> None:
    monkeypatch.setattr(clock, "_unix_offset", 1_704_110_400 - clock.now())  # noon on 1 January 2024
    attributes: dict[str, Any] = {"lock_name": "shared name", "lock_timezone": "UTC"}
    assert call_command(command(lock_cron="@yearly", **attributes)) == "ran"
    with pytest.raises(CommandError, match="has succeeded with the schedule '@yearly UTC'"):
        call_command(command(lock_cron="0 0 1 * *", **attributes))


def test_scheduled_django_command_fails_once_and_then_warns_after_its_schedule_was_edited(caplog, monkeypatch) -> None:
    monkeypatch.setattr(clock, "_unix_offset", 1_704_110_400 - clock.now())  # noon on 1 January 2024
    attributes: dict[str, Any] = {"lock_name": "edited", "lock_timezone": "UTC"}
    assert call_command(command(lock_cron="@yearly", **attributes)) == "ran"
    with pytest.raises(CommandError, match="this run fails only once"):
        call_command(command(lock_cron="0 1 1 1 *", **attributes))
    assert call_command(command(lock_cron="0 1 1 1 *", **attributes)) is None
    assert "'0 1 1 1 * UTC'" in caplog.text
    assert "'@yearly UTC'" in caplog.text


def test_waiting_command_prints_the_lock_holder(server: InProcessLockd, other: LockdClient) -> None:
    lock, said = other.lock(COMMAND_LOCK, owner="ada@host1"), io.StringIO()
    lock.acquire()

    def release() -> None:
        server.until_waiting(COMMAND_LOCK)
        lock.release()

    releasing = threading.Thread(target=release)
    releasing.start()
    assert call_command(command(), "--lock-wait", "60", stderr=said) == "ran"
    releasing.join()
    assert said.getvalue() == f"Waiting for the lock '{COMMAND_LOCK}', which ada@host1 holds.\n"


def test_skip_if_locked_does_not_swallow_a_lock_timeout_raised_inside_a_django_command() -> None:
    def fail(_: object) -> None:
        raise LockTimeout("another lock")

    with pytest.raises(LockTimeout, match="another lock"):
        call_command(command(fail, skip_if_locked=True))


def test_django_command_that_lost_its_lock_exits_with_75(server: InProcessLockd) -> None:
    with pytest.raises(CommandError) as raised:
        call_command(command(lambda self: server.lose(self.lock)))
    assert raised.value.returncode == 75


def test_scheduled_django_command_exits_with_75_if_its_success_is_not_recorded(server: InProcessLockd) -> None:
    with pytest.raises(CommandError) as raised:
        call_command(command(lambda self: server.lose(self.lock), lock_name="unrecorded", lock_cron="@yearly"))
    assert raised.value.returncode == 75


def test_django_command_with_a_short_minimum_hold_time_returns_only_after_releasing_its_lock(
    server: InProcessLockd,
) -> None:
    has_run = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(call_command, command(lambda _: has_run.set(), lock_at_least=5))
        assert has_run.wait(60)
        assert not wait([running], timeout=0.2).done
        server.advance(6)
        running.result(60)
    assert not server.holders(COMMAND_LOCK)


@pytest.mark.slow
def test_django_migrate_takes_no_lock_with_the_plan_check_or_no_lock_option(other: LockdClient) -> None:
    with other.lock(f"django/migrate/{connection.settings_dict['NAME']}"):
        for option in ("--plan", "--check", "--no-lock"):
            call_command("migrate", option, "--lock-wait=0", verbosity=0, stdout=io.StringIO())
        with pytest.raises(CommandError, match="is held by"):
            call_command("migrate", "--lock-wait=0")


def test_django_migrate_runs_no_statement_after_its_lock_is_lost(server: InProcessLockd, monkeypatch) -> None:
    def migrate(self, *_, **__):
        insert()
        server.lose(self.lock)
        insert()

    monkeypatch.setattr("django.core.management.commands.migrate.Command.handle", migrate)
    with pytest.raises(CommandError) as raised:
        call_command("migrate")
    assert raised.value.returncode == 75
    assert rows() == 1


def test_django_command_exits_with_69_without_a_cluster(server: InProcessLockd) -> None:
    ended = threading.Event()

    def pass_time() -> None:
        while not ended.wait(0.01):
            server.advance(1)

    clock = threading.Thread(target=pass_time)
    clock.start()
    try:
        with (
            override_settings(LOCKD={"ENDPOINTS": f"127.0.0.1:{free_port()}", "TIMEOUT": 1, "PREFIX": "shop/"}),
            pytest.raises(CommandError, match="Could not acquire the lock") as raised,
        ):
            call_command(command(skip_if_locked=True))
    finally:
        ended.set()
        clock.join()
    assert raised.value.returncode == 69


# ---- run records


def test_run_once_with_a_key_is_refused_inside_a_django_transaction() -> None:
    load = get_client().run_once("load", key="v1")(transaction.atomic(insert))
    with transaction.atomic():
        with pytest.raises(InvalidArgument, match="in a transaction of the database 'default'"):
            load()
        with pytest.raises(InvalidArgument, match="in a transaction"):
            get_client().run_lock("load", "v1").acquire()
        assert get_client().run_record("load", "v1") is None
        transaction.on_commit(load)
    load()
    assert rows() == 1


def test_refusal_of_a_run_names_the_database_whose_commit_ends_an_atomic_request() -> None:
    load = get_client().run_once("load", key="v2")(insert)
    with transaction.atomic("archive"), transaction.atomic():  # ATOMIC_REQUESTS nests them in this order.
        with pytest.raises(InvalidArgument, match=r"on_commit\(work, using='archive'\)"):
            load()
        transaction.on_commit(load, using="archive")
    assert rows() == 1


def test_redelivered_celery_task_wrapped_in_a_django_transaction_runs_once() -> None:
    class AtomicTask(UniqueTask):
        def __call__(self):
            with transaction.atomic():
                return super().__call__()

    app = Celery(broker="memory://", set_as_current=False, fixups=[])
    task = app.task(base=AtomicTask, shared=False, lazy=False)(insert)
    for _ in range(2):
        trace_task(task, "id", (), {}, {"id": "id", "headers": {"lockd_message": "m"}}, app=app)
    assert rows() == 1


def test_atomic_lock_warns_only_if_it_is_a_condition_and_never_entered(server: InProcessLockd) -> None:
    with atomic_lock("a") or transaction.atomic():
        assert server.holders("a")
    with pytest.warns(UserWarning, match="write `with atomic_lock"):
        bool(atomic_lock("a"))
