"""Resolves host names in a way that keeps working while DNS is slow or down."""

import asyncio
import contextlib
import ipaddress
import socket
import threading
from typing import Final

FRESH_WAIT_S: Final = 0.05
"""How long a caller waits for a fresh answer before it uses the cached one. A healthy name server is faster."""


class Resolver:
    """Resolves host names and caches the last answer for each.

    Every call asks the system again, so a peer that has moved is found at its new address. A name that has been
    resolved before does not wait for a slow answer: the caller gets the cached addresses, and the answer updates the
    cache for the next call. The cache survives temporary failures, but not an answer that the name does not exist.

    At most one lookup per name runs at a time, and it outlives a cancelled caller. Lookups run in daemon threads
    because the event loop's own pool is small, and the process would wait for that pool at exit.
    """

    def __init__(self) -> None:
        self._cache: dict[str, list[str]] = {}
        self._running: dict[str, asyncio.Future[list[str] | OSError]] = {}

    async def resolve(self, host: str) -> list[str]:
        """Returns at least one IP address of the host, or raises OSError. Only the system's DNS timeouts apply."""
        with contextlib.suppress(ValueError):
            return [str(ipaddress.ip_address(host))]
        lookup = self._running.get(host)
        if lookup is None:
            lookup = self._start(host)
            await asyncio.wait([lookup], timeout=FRESH_WAIT_S)
        if host in self._cache:
            return self._cache[host]
        answer = await asyncio.shield(lookup)
        if isinstance(answer, OSError):
            raise socket.gaierror(answer.errno, f"cannot resolve {host}: {answer.strerror}")
        return answer

    def _start(self, host: str) -> asyncio.Future[list[str] | OSError]:
        loop = asyncio.get_running_loop()

        def look_up() -> None:
            answer = _ask_system(host)
            with contextlib.suppress(RuntimeError):  # the event loop was closed in the meantime
                loop.call_soon_threadsafe(self._finish, host, answer)

        try:
            threading.Thread(target=look_up, name=f"resolve {host}", daemon=True).start()
        except RuntimeError as error:  # the process has reached its thread limit
            raise socket.gaierror(socket.EAI_AGAIN, f"cannot resolve {host}: {error}") from error
        lookup = self._running[host] = loop.create_future()
        return lookup

    def _finish(self, host: str, answer: list[str] | OSError) -> None:
        if not isinstance(answer, OSError):
            self._cache[host] = answer
        elif answer.errno == socket.EAI_NONAME:
            self._cache.pop(host, None)
        self._running.pop(host).set_result(answer)


def _ask_system(host: str) -> list[str] | OSError:
    try:
        found = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    except OSError as error:
        return error
    except UnicodeError:
        return socket.gaierror(socket.EAI_NONAME, "not a valid host name")
    return list(dict.fromkeys(str(address[0]) for *_, address in found))
