"""Unchanged lock libraries get the same answers from lockd as from Redis. The whole suite makes more calls."""

import shutil
import subprocess

import pytest

from tests.suites.redis_clients.libraries import HERE, LIBRARIES, NODE, Missing, node
from tests.suites.redis_clients.sequences import Comparison

pytestmark = pytest.mark.needs("other languages")


@pytest.mark.parametrize("name", LIBRARIES)
def test_library_gets_the_same_answers_from_lockd_as_from_redis(cluster, one_redis, name):
    with (
        cluster.client() as client,
        Comparison(LIBRARIES[name], one_redis.port, cluster.redis_ports[1], client) as comparison,
    ):
        comparison.run(seed=1, count=100, keys_every=10)
    assert comparison.never_succeeded() == set()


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
