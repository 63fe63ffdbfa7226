"""Runs the Python examples of the how-to pages for semaphores, hand-overs, tree locks, asks and conversions."""

import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from lockd_client import LockLost, LockTimeout, Mode
from tests.support.eventually import TIMEOUT_S
from tests.support.examples import examples


def test_shared_and_reentrant_examples_hold_and_release_their_lock(client):
    def note_holder():
        (holder,) = client.holders("index")
        seen.append((holder.mode, holder.count))

    seen: list[tuple[Mode, int]] = []
    (example,) = examples("locks/kinds.md", "Shared and re-entrant locks")
    exec(example, {"client": client, "search": note_holder, "rebuild": note_holder})
    assert seen == [(Mode.SHARED, 1), (Mode.EXCLUSIVE, 2)]
    assert not client.is_locked("index")


def test_semaphore_examples_use_and_release_their_slots(client):
    stated, stored, in_a_set, _ = examples("locks/kinds.md", "Semaphores")
    used = []
    names = {
        "client": client,
        "train": lambda devices: used.append(devices),
        "copy": lambda stream: used.append(stream),
    }
    for example in (stated, stored, in_a_set):
        exec(example, names)
    assert (used, list(client.list())) == ([(0, 1), (0,), 0], [])


@pytest.mark.slow
def test_dispatcher_example_gives_each_task_a_slot_and_releases_it(client):
    *_, example = examples("locks/kinds.md", "Semaphores")
    used: dict[int, tuple[int, ...]] = {}
    with ThreadPoolExecutor(4) as pool:
        names = {"client": client, "pool": pool, "tasks": range(20)}
        exec(example, {**names, "train": lambda task, devices: used.update({task: devices})})
    assert {task: len(devices) for task, devices in used.items()} == dict.fromkeys(range(20), 1)
    assert list(client.list()) == []


@pytest.mark.slow
def test_handover_example_passes_the_lock_to_a_worker_only_once(client, other):
    request, task = examples("locks/kinds.md", "Passing a lock on")
    queue, written = list[int](), list[int]()
    web = {"client": client, "export": SimpleNamespace(delay=queue.append)}
    exec(request, web)
    with pytest.raises(LockTimeout):
        exec(request, web)
    worker = {"client": other, "write_export": written.append}
    exec(task, worker)
    (ticket,) = queue
    worker["export"](ticket)
    with pytest.raises(LockLost):
        worker["export"](ticket)
    assert ([token > ticket for token in written], list(client.list())) == ([True], [])


@pytest.mark.slow
def test_documented_tree_lock_examples_lock_the_names_under_their_prefix(client):
    seen: list[Mode] = []

    def work():
        seen.extend(holder.mode for holder in client.holders("db/staging/users"))

    for example in examples("locks/kinds.md", "Tree locks"):
        exec(example, {"client": client, "back_up": work, "refresh_staging": work, "swap_disks": work})
    assert (seen, list(client.list())) == ([Mode.SHARED, Mode.EXCLUSIVE, Mode.EXCLUSIVE], [])


@pytest.mark.slow
def test_release_request_examples_end_their_work_when_asked_for_the_lock(lockd_server, client, other, capsys):
    loop, ask, callbacks = examples("locks/kinds.md", "Asking for a lock")
    steps = iter(range(10))

    def be_asked(*_):
        exec(ask, {"client": other})
        lockd_server.advance(0)

    exec(loop, {"client": client, "more": lambda: next(steps) < 5, "step": be_asked})
    assert next(steps) == 2
    stop = threading.Event()
    exec(callbacks, {"client": client, "stop": stop, "work_until": be_asked})
    assert stop.wait(TIMEOUT_S)
    output = capsys.readouterr().out
    asks = [line for line in output.splitlines() if line.startswith("asked ")]  # the node's audit log is printed too
    assert (len(asks), output.count("needs the lock: deploy at 14:00")) == (2, 1)


@pytest.mark.slow
def test_lock_upgrade_and_conversion_examples_in_the_docs_hold_the_right_locks_at_each_step(client):
    upgrade, convert = examples("locks/kinds.md", "Upgrading and downgrading")
    seen = []

    def work(*_, **__):
        seen.append([(holder.name, holder.mode, len(holder.held_slots)) for holder in client.list()])

    exec(upgrade, {"client": client, "is_stale": lambda: True, "rebuild": work, "search": work})
    exec(convert, {"client": client, "dump": work, "load": work})
    assert seen == [
        [("index", Mode.EXCLUSIVE, 0)],
        [("index", Mode.SHARED, 0)],
        [("copy", Mode.SHARED, 4), ("db/source", Mode.EXCLUSIVE, 0)],
        [("copy", Mode.SHARED, 1), ("db/target", Mode.EXCLUSIVE, 0)],
    ]
