"""Unchanged lock libraries get the same answers from lockd as from Redis. The whole suite makes more calls."""

import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.suites.redis_clients.libraries import HERE, LIBRARIES, NODE, PREFIX, Missing, node
from tests.suites.redis_clients.sequences import Comparison
from tests.support.eventually import eventually

pytestmark = pytest.mark.needs("other languages")


@pytest.mark.parametrize("name", LIBRARIES)
def test_library_gets_the_same_answers_from_lockd_as_from_redis(cluster, one_redis, name):
    with (
        cluster.client() as client,
        Comparison(LIBRARIES[name], one_redis.port, cluster.redis_ports[1], client) as comparison,
    ):
        comparison.run(seed=1, count=100, keys_every=10)
    assert comparison.never_succeeded() == set()


@contextmanager
def being_broken(client, name):
    with ThreadPoolExecutor(1) as pool:
        (hold,) = client.get(name).holders
        breaking = pool.submit(client.break_hold, hold.token, reason="a test")
        try:
            eventually(lambda: client.get(name).holders[0].stopping)
            yield
        finally:
            client.break_hold(hold.token, reason="the test is over", stop_within=0)
        assert breaking.result()


@pytest.mark.parametrize("name", LIBRARIES)
def test_library_releases_a_lock_that_is_being_broken(cluster, name):
    library, lock = LIBRARIES[name], f"{PREFIX}broken/{name}"
    with cluster.client() as client, library.start(cluster.redis_ports[1]) as driver:
        for ttl in [600_000] if library.needs_ttl else [600_000, None]:
            driver.call("new", client=0, names=[lock], ttl=ttl, db=0)
            assert driver.call("acquire", client=0) is True
            with being_broken(client, lock):
                if "owned" in library.calls:
                    assert driver.call("owned", client=0) is True
                driver.call("release", client=0)
                assert not client.is_locked(lock)


def test_release_that_redlock_4_sends_after_a_refused_extension_keeps_the_lock(cluster):
    with cluster.client() as client, LIBRARIES["redlock 4.2"].start(cluster.redis_ports[1]) as driver:
        driver.call("new", client=0, names=["extended"], ttl=600_000, db=0)
        assert driver.call("acquire", client=0) is True
        with being_broken(client, "extended"):
            assert driver.call("extend", client=0, ttl=600_000)["error"] == "LockError"
            assert client.is_locked("extended")


@pytest.mark.parametrize("version", ["3.5.3", "5.2.1"])
def test_driver_imports_the_old_redis_py(version):
    with LIBRARIES[f"redis-py {version}"].start() as driver:
        assert driver.call("version") == version


def test_javascript_driver_passes_biome():
    command = [*node(), "node_modules/.bin/biome", "ci", "--error-on-warnings", "driver.js"]
    done = subprocess.run(command, cwd=NODE, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_php_driver_follows_psr_12():
    if not shutil.which("phpcs"):
        raise Missing("Debian's php-codesniffer")
    done = subprocess.run(["phpcs", "--standard=PSR12", *HERE.glob("*.php")], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
