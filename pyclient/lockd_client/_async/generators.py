"""Waits for the event loop to close abandoned asynchronous generators, which may be holding locks."""

import asyncio

CLOSING_S = 5.0
"""The longest wait. A generator that takes longer may itself be waiting for one of the caller's locks."""
DEPTH_MAX = 8
"""Closing a generator abandons the one that it was reading from. This many levels are awaited."""


async def wait_until_closed(seconds: float) -> None:
    """Waits up to `seconds` for the tasks in which the loop runs the `finally` blocks of abandoned generators."""
    loop = asyncio.get_running_loop()
    end = loop.time() + min(seconds, CLOSING_S)
    for _ in range(DEPTH_MAX):
        await asyncio.sleep(0)  # The loop creates those tasks in a callback.
        if not await _wait_for_closing_tasks(end - loop.time()):
            return


async def _wait_for_closing_tasks(seconds: float) -> bool:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    closing = [task for task in others if type(task.get_coro()).__name__ == "async_generator_athrow"]
    if not closing or seconds <= 0:
        return False
    await asyncio.wait(closing, timeout=seconds)
    return True
