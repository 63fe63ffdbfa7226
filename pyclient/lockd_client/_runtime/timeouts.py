"""Provides `asyncio.timeout()` on every supported Python version."""

import asyncio
import sys

if sys.version_info >= (3, 11):
    timeout = asyncio.timeout
else:
    from types import TracebackType

    import async_timeout

    class timeout:  # noqa: N801  # It stands in for a function.
        """Cancels the block after `delay` seconds and raises the built-in TimeoutError, which is not asyncio's here."""

        def __init__(self, delay: float | None) -> None:
            self._timeout = async_timeout.timeout(delay)

        async def __aenter__(self) -> None:
            await self._timeout.__aenter__()

        async def __aexit__(
            self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
        ) -> None:
            try:
                await self._timeout.__aexit__(kind, error, traceback)
            except asyncio.TimeoutError:
                raise TimeoutError from error
