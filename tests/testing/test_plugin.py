"""Tests the installed pytest plugin. Each pytest run has its own process, and treats warnings as errors."""

from collections.abc import Callable

import pytest

from tests.testing.project import SETTINGS

pytestmark = pytest.mark.slow

pytest_plugins = ["pytester"]


@pytest.fixture
def run(pytester: pytest.Pytester) -> Callable[..., pytest.RunResult]:
    pytester.makeini(SETTINGS)

    def run(test: str, *arguments: str) -> pytest.RunResult:
        pytester.makepyfile(test)
        return pytester.runpytest_subprocess("-q", *arguments)

    return run


def test_plugin_gives_each_test_a_fresh_server_and_fresh_clients_without_a_conftest(run):
    result = run(
        """
        import asyncio

        def test_fails_because_its_lock_expires(lockd_server, lockd_client):
            with lockd_client.lock("a", ttl=30):
                lockd_server.expire("a")

        def test_lock_can_be_left_held(lockd_server, lockd_client):
            lockd_client.lock("a").acquire()
            lockd_server.advance(100)

        def test_lock_left_by_an_earlier_test_is_free(lockd_server, lockd_client, lockd_async_client):
            assert lockd_client.lock("a").acquire(blocking=False)
            assert asyncio.run(lockd_async_client.is_locked("a"))
            assert lockd_server.elapsed == 0
        """
    )
    result.assert_outcomes(failed=1, passed=2)
    result.stdout.fnmatch_lines(["*LockLost: The lock * was lost. *"])


def test_unused_pytest_plugin_imports_neither_server_nor_client(run):
    result = run(
        """
        import sys

        def test_plugin_is_loaded_without_server_or_client(pytestconfig):
            assert pytestconfig.pluginmanager.has_plugin("lockd")
            strangers = {"grpc", "plyvel", "structlog", "lockd.server", "lockd.testing.in_process", "lockd_client"}
            assert not strangers & set(sys.modules)
        """
    )
    result.assert_outcomes(passed=1)


def test_pytest_lists_the_lockd_fixtures_with_their_descriptions(run):
    result = run("def test(): pass", "--fixtures")
    result.stdout.fnmatch_lines(
        [
            "lockd_server -- *plugin.py*",
            "    Provides a fresh in-process lockd, whose clock stands still until advance() is called.",
            "lockd_client -- *plugin.py*",
            "lockd_async_client -- *plugin.py*",
        ]
    )
