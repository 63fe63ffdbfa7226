"""Points the processes that `multiprocessing` starts at the test's server.

A forked worker inherits everything. One that is spawned inherits only the environment. One from a fork server has that
server's environment and clients, which date from the first pool of the test run.

Each new `Process` copies the private `_config` of the current one, and is then pickled. So an item of `_config` can set
up the worker as it is unpickled, before its target is imported.
"""

import multiprocessing
import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager


class _WorkerSetUp:
    """An item of `_config` that gives a worker the settings that its parent has when it starts that worker."""

    def __init__(self, endpoints: Collection[str] = ()) -> None:
        self.endpoints = endpoints
        """The test server's endpoints, with the main one first. It is empty if shared clients are not captured."""

    def __reduce__(self) -> tuple[object, ...]:
        return _set_up_worker, (_client_variables(), tuple(self.endpoints))


def _set_up_worker(variables: Mapping[str, str], endpoints: tuple[str, ...]) -> _WorkerSetUp:
    _set_client_variables(variables)
    if endpoints:
        from lockd.testing.capture import Capture  # Other workers need not import the client.

        Capture(endpoints.__contains__).start(endpoints[0])
    return _WorkerSetUp(endpoints)


@contextmanager
def client_settings(variables: Mapping[str, str], captured_by: Collection[str]) -> Iterator[None]:
    """Replaces the LOCKD_ variables of this process and its new workers for the duration of the context.

    If `captured_by` has endpoints, the workers' shared clients use the first of them.
    """
    config = multiprocessing.current_process()._config  # type: ignore[attr-defined]  # It is private.
    before = _client_variables()
    _set_client_variables(variables)
    config["lockd"] = _WorkerSetUp(captured_by)
    try:
        yield
    finally:
        config["lockd"] = _WorkerSetUp()  # A fork server that has started meanwhile keeps the test's variables.
        _set_client_variables(before)


def _client_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith("LOCKD_")}


def _set_client_variables(variables: Mapping[str, str]) -> None:
    for name in _client_variables():
        del os.environ[name]
    os.environ.update(variables)
