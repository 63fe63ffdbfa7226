"""Drives the Lock of whichever redis-py is first on the path. libraries.py describes the protocol."""

import asyncio
import importlib
import inspect
import sys
from collections.abc import Callable
from typing import Any

from tests.support.json_process import serve

HOST = "127.0.0.1"
SENTINEL_TIMEOUT_S = 0.5
TIMEOUT_S = 1.0


class UncheckedLock:
    """The lock that most programs write for themselves. Its value is always 1."""

    def __init__(self, connection: Any, name: str, ttl_ms: int | None) -> None:
        self._connection, self._name, self._ttl_ms = connection, name, ttl_ms

    def acquire(self, **_: object) -> bool:
        return bool(self._connection.set(self._name, "1", nx=True, px=self._ttl_ms))

    def release(self) -> bool:
        return bool(self._connection.delete(self._name))

    def extend(self, seconds: float, **_: object) -> bool:
        return bool(self._connection.pexpire(self._name, round(1000 * seconds)))


class Driver:
    def __init__(self, variant: str, discovery: str, *ports: str) -> None:
        self._package = "redis.asyncio" if variant == "asyncio" else "redis"
        self._is_unchecked = variant == "unchecked"
        self._discovery, self._addresses = discovery, [(HOST, int(port)) for port in ports]
        self._connections: dict[tuple[int, int], Any] = {}
        self._locks: dict[int, Any] = {}
        self._runner = asyncio.Runner()

    def _connect(self, db: int) -> Any:
        if self._discovery == "direct":
            return importlib.import_module(self._package).Redis(host=HOST, port=self._addresses[0][1], db=db)
        sentinel = importlib.import_module(f"{self._package}.sentinel").Sentinel(
            self._addresses, sentinel_kwargs={"socket_timeout": SENTINEL_TIMEOUT_S}
        )
        return sentinel.master_for("lockd", db=db, socket_timeout=TIMEOUT_S)

    def attempt(self, call: Callable[[], Any]) -> Any:
        try:
            result = call()
            return self._runner.run(_awaited(result)) if inspect.isawaitable(result) else result
        except Exception as error:
            return {"error": type(error).__name__, "message": str(error)}

    def version(self) -> Any:
        return importlib.import_module("redis").__version__

    def new(self, client: int, names: list[str], ttl: int | None, db: int) -> None:
        if (client, db) not in self._connections:
            self._connections[client, db] = self._connect(db)
        connection = self._connections[client, db]
        if self._is_unchecked:
            self._locks[client] = UncheckedLock(connection, names[0], ttl)
        else:
            self._locks[client] = connection.lock(names[0], timeout=ttl and ttl / 1000)

    def acquire(self, client: int) -> Any:
        return self._locks[client].acquire(blocking=False)

    def acquire_as(self, client: int, value: str) -> Any:
        return self._locks[client].acquire(blocking=False, token=bytes.fromhex(value))

    def release(self, client: int) -> Any:
        return self._locks[client].release()

    def extend(self, client: int, ttl: int) -> Any:
        return self._locks[client].extend(ttl / 1000, replace_ttl=True)

    def add(self, client: int, ttl: int) -> Any:
        return self._locks[client].extend(ttl / 1000)

    def reacquire(self, client: int) -> Any:
        return self._locks[client].reacquire()

    def locked(self, client: int) -> Any:
        return self._locks[client].locked()

    def owned(self, client: int) -> Any:
        return self._locks[client].owned()


async def _awaited(result: Any) -> Any:
    return await result


if __name__ == "__main__":
    driver = Driver(*sys.argv[1:])
    serve(driver, driver.attempt)
