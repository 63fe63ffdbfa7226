"""A pytest plugin that starts the files in reverse order: `PYTEST_ADDOPTS='-p tests.support.reverse' .ci/run`."""

import os
from itertools import groupby

import pytest


def pytest_configure() -> None:
    os.environ.pop("PYTEST_ADDOPTS", None)  # Some tests run pytest in other projects, which cannot import this.


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    files = [list(tests) for _, tests in groupby(items, lambda item: item.path)]
    items[:] = [item for tests in reversed(files) for item in tests]
