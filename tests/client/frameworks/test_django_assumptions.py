"""Checks the behaviour of Django's connections that `atomic_lock()` relies on.

Django does not promise this behaviour, so run these tests after upgrading it. `lockd_client._django.transactions`
explains how it is used.
"""

import json
import subprocess
import sys

import pytest

from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow

PROGRAM = """
import contextlib, json, sys, unittest
import django
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
from django.db import connections, transaction
from django.test import TestCase

connection, seen = connections["default"], {}

def spy(name, method):
    setattr(connection, name, lambda *arguments: (calls.append(name), method(*arguments))[1])

for name in ("commit", "rollback", "savepoint_commit"):
    spy(name, getattr(connection, name))

calls = seen["commit"] = []
with transaction.atomic():
    transaction.on_commit(lambda: calls.append("on_commit"))

calls = seen["rollback"] = []
with contextlib.suppress(KeyError), transaction.atomic():
    raise KeyError

calls = seen["nested"] = []
with transaction.atomic():
    with transaction.atomic():
        pass
    with contextlib.suppress(KeyError), transaction.atomic():
        raise KeyError

calls = []
with transaction.atomic():
    connection.close()
    seen["closed"] = [connection.closed_in_transaction]
seen["closed"].append(connection.connection is None)

class Case(TestCase):
    def runTest(self):
        with transaction.atomic():
            seen["testcase"] = [block._from_testcase for block in connection.atomic_blocks]

unittest.TestSuite([Case()]).run(unittest.TestResult())
print(json.dumps(seen))
"""


@pytest.fixture(scope="module")
def seen(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[object]]:
    """Returns what plain Django did. It runs in another process, because Django can be configured only once."""
    program = [sys.executable, "-c", PROGRAM, str(tmp_path_factory.mktemp("django") / "db")]
    return dict(json.loads(subprocess.check_output(program, timeout=TIMEOUT_S)))


def test_atomic_block_ends_through_the_methods_of_the_connection_object(seen: dict[str, list[object]]) -> None:
    assert (seen["commit"], seen["rollback"]) == (["commit", "on_commit"], ["rollback"])


def test_nested_atomic_block_ends_with_savepoint_commit_even_if_it_fails(seen: dict[str, list[object]]) -> None:
    assert seen["nested"] == ["savepoint_commit", "savepoint_commit", "commit"]


def test_connection_that_closes_in_an_atomic_block_is_marked_and_then_dropped(seen: dict[str, list[object]]) -> None:
    assert seen["closed"] == [True, True]


def test_only_the_atomic_blocks_of_a_test_case_are_marked_as_its_own(seen: dict[str, list[object]]) -> None:
    assert seen["testcase"] == [True, True, False]
