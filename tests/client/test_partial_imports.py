"""Checks that the client works while another thread is importing a library that the client looks for.

Python adds a module to `sys.modules` before it runs the module's code, so an empty module stands for that moment.
"""

import sys
from types import ModuleType

import pytest

from lockd_client._runtime import process
from lockd_client._runtime.frameworks import shielded_from_anyio
from tests.client.fake_node import FakeNode
from tests.client.programs import run


@pytest.mark.slow
@pytest.mark.parametrize("module", ["gevent.monkey", "eventlet.patcher"])
def test_client_and_its_poller_work_while_gevent_or_eventlet_is_being_imported(module):
    """The client asks whether threads are patched. If that ended its thread, nothing would renew the lock."""
    script = f"""
        import sys, threading, types
        from lockd_client import LockdClient
        from lockd_client._runtime import poller, process
        sys.modules[{module!r}] = types.ModuleType({module!r})
        with LockdClient() as client, client.lock("a", ttl=3600):
            has_run = threading.Event()
            poller.Job(threading.RLock(), has_run.set).run_at(process.monotonic())
            print(has_run.wait())
    """
    with FakeNode() as node:
        assert run(script, node) == "True\n"


@pytest.mark.slow
def test_blocking_client_does_not_import_asyncio():
    script = """
        import sys
        from lockd_client import LockdClient
        with LockdClient().lock("a"):
            print("asyncio" in sys.modules)
    """
    with FakeNode() as node:
        assert run(script, node, fresh=True) == "False\n"


def test_task_gets_no_shield_while_anyio_is_being_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "anyio", ModuleType("anyio"))
    with shielded_from_anyio() as scope:
        assert scope is None


def test_no_exit_hook_is_registered_while_multiprocessing_is_being_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "multiprocessing.util", ModuleType("multiprocessing.util"))
    monkeypatch.setattr(process, "_exit_hooks", {})
    process.at_worker_exit(print)
    assert not process._exit_hooks
