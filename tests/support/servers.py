"""Runs third-party servers, such as databases and brokers, as child processes of a test."""

import contextlib
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.support.eventually import TIMEOUT_S, eventually


@contextlib.contextmanager
def serving(
    command: Sequence[str],
    folder: Path,
    answers: Callable[[], bool],
    *,
    ended_by: signal.Signals = signal.SIGKILL,
    **options: Any,
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a server in `folder`, and yields its process once `answers` returns true.

    At the end the server gets the signal `ended_by`, which should stop it at once, since its data is discarded.
    `options` are passed to Popen.
    """
    log = folder / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd=folder,
            start_new_session=True,  # Ctrl-C in the terminal must reach only the test.
            **options,
        )

    def is_ready() -> bool:
        assert process.poll() is None, f"{command} ended with {process.returncode}: {log.read_text(errors='replace')}"
        return answers()

    try:
        eventually(is_ready)
        yield process
    finally:
        _stop(process, ended_by)


def _stop(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    """Repeats the signal until the server exits. uWSGI, for one, ignores it until it has started its last worker."""
    try:
        for _ in range(round(TIMEOUT_S)):
            process.send_signal(number)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(1)
                return
        raise AssertionError(f"{process.args!r} is still running after {number.name}")
    finally:
        process.kill()
        process.wait()
