"""Measures the time spent on or waiting for a CPU, so that a busy host is not mistaken for a slow disk."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

SCHEDULER_STATISTICS = "/proc/thread-self/schedstat"
"""On Linux, the second number in this file is how long the thread has waited for a CPU, in nanoseconds."""


@contextmanager
def cpu_clock() -> Iterator[Callable[[], float]]:
    """Yields a clock that advances while any thread of this process runs, or the calling thread waits for a CPU.

    Other threads count because they may hold the GIL. Waiting counts only where the kernel reports it.
    """
    try:
        descriptor = os.open(SCHEDULER_STATISTICS, os.O_RDONLY)
    except OSError:
        descriptor = None
    if descriptor is None:
        yield time.process_time
        return
    try:
        yield lambda: time.process_time() + int(os.pread(descriptor, 128, 0).split()[1]) / 1e9
    finally:
        os.close(descriptor)
