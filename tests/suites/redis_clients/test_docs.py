"""Runs the examples of docs/clients/redis.md as they are printed, with only the addresses replaced."""

import re
import subprocess
import sys

import pytest

from tests.suites.redis_clients.libraries import HERE, NODE, node, php
from tests.suites.redis_clients.nodes import HOST
from tests.support.eventually import TIMEOUT_S
from tests.support.examples import blocks
from tests.support.ports import free_port

pytestmark = pytest.mark.needs("other languages")

EXAMPLES = {
    f"{language}-{number}": (language, code)
    for language in ("python", "js", "php")
    for number, code in enumerate(blocks("clients/redis.md", "Libraries and frameworks", language), 1)
}
"""failover.py runs the examples for failover."""


def command(language: str, code: str) -> list[str]:
    if language == "python":
        return [sys.executable, "-c", code]
    if language == "js":
        return [*node(), "--input-type=module", "--eval", code]
    # Nothing listens on the port of the cache, so the example fails unless its lock goes to lockd.
    start = f"""
        use Illuminate\\Support\\Facades\\Cache;
        require '{HERE / "laravel.php"}';
        $application = application('phpredis', {free_port()});
        Cache::setFacadeApplication($application);
    """
    return [*php(), "-r", start + code]


def test_page_has_examples_in_each_language():
    assert {language for language, _ in EXAMPLES.values()} == {"python", "js", "php"}


@pytest.mark.parametrize("example", EXAMPLES)
def test_example_does_its_work_and_leaves_no_lock(cluster, example):
    language, code = EXAMPLES[example]
    code = re.sub(r"\bdb\d\b", HOST, code).replace("6380", str(cluster.redis_ports[1]))
    done = subprocess.run(command(language, code), cwd=NODE, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.strip() in ("writing the report", "sending the report")
    with cluster.client() as client:
        assert list(client.list()) == []
