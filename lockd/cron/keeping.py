"""Sends the end of a failed run's output to the cluster, for `--keep-output`.

That happens in the background, once the run has released its lock and its result has been logged.
"""

import asyncio
import os
import re
import socket
from collections.abc import Collection, Iterator
from typing import NamedTuple

from lockd.cron import host
from lockd.cron.connection import Connection, describe_error
from lockd.cron.crontab import CrontabJob
from lockd.cron.log import Log
from lockd.known_secrets import in_environment, in_urls, in_variables
from lockd.machine.constants import OUTPUT_BYTES_MAX
from lockd.output_tails import OUTPUT_MAX, safe_tail, was_killed
from lockd.passwords import mask_text
from lockd_client import LockdError
from lockd_client._rpc import runs

FINISH_S = 10.0
"""A scheduler that is about to exit waits at most this long for the cluster to take the last outputs."""

_ASSIGNMENT = re.compile(r"""\b(?=(\w+)=(?:'([^']*)'|"([^"]*)"|([^\s;&|()'"]*)))""")
"""Matches each `NAME=value` in a command, also within another's value or a quoted script."""
_INTERRUPTION = re.compile(r"(?<=[^\n])(?=lockd: )")
"""Matches where a message of `lockd run` continues a line that the job has not finished."""


class Failure(NamedTuple):
    """Describes a failed attempt, with the exit status of its `lockd run` and the end of its output."""

    name: str
    key: str
    attempt: int
    status: int
    output: bytes


class OutputKeeper:
    """Masks and sends the outputs of a scheduler's failures, and logs those that the cluster does not keep."""

    def __init__(self, connection: Connection, log: Log, *, for_all_jobs: bool = False) -> None:
        self._connection = connection
        self._log = log
        self._for_all_jobs = for_all_jobs
        self._tasks: dict[asyncio.Task[None], Failure] = {}
        self._masking = asyncio.Lock()

    def is_wanted_by(self, job: CrontabJob) -> bool:
        return self._for_all_jobs or job.keeps_output

    def secrets_of(self, job: CrontabJob) -> set[str]:
        """Returns the passwords and tokens of the scheduler and of a job, as they are now."""
        own = self._connection.environment
        jobs = own | host.variables_of(job)
        return {*in_environment(own), *in_environment(jobs), *in_urls(job.command, job.input), *in_line(job.command)}

    def keep(self, failure: Failure, secrets: Collection[str]) -> None:
        """Starts to send a failure's output."""
        task = asyncio.create_task(self._send(failure, secrets))
        self._tasks[task] = failure
        task.add_done_callback(self._tasks.pop)

    async def finish(self) -> None:
        """Waits a little for the outputs that are still being sent, and gives up on the rest."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=FINISH_S)
        self.give_up()

    def give_up(self) -> None:
        for task, failure in self._tasks.items():
            if not task.cancelling() and task.cancel():
                self._warn(failure, "the cluster has not answered, and lockd cron is exiting")

    async def _send(self, failure: Failure, secrets: Collection[str]) -> None:
        try:
            async with self._masking:  # If many jobs fail together, threads must remain for those that start.
                text = await asyncio.to_thread(safe_text, failure.output, failure.status, secrets)
            async with self._connection.client() as client:
                flow = runs.keep_output(failure.name, failure.key, failure.attempt, socket.gethostname(), text)
                if not await client._transport.run(flow):  # noqa: SLF001 - this call is not public
                    self._warn(failure, "the cluster does not have it as the job's latest failure")
        except LockdError as error:
            self._warn(failure, describe_error(error))
        except RuntimeError as error:  # There are no threads left.
            self._warn(failure, str(error))

    def _warn(self, failure: Failure, why: str) -> None:
        self._log.say(f"warning: could not keep the output of {failure.key}: {why}", failure.name)


def in_line(command: str) -> Iterator[str]:
    """Yields the values that a command gives to secret variables itself, as in `API_TOKEN=… ./sync`."""
    for name, *value in _ASSIGNMENT.findall(command):
        yield from in_variables({name: "".join(value)})


def safe_text(output: bytes, status: int, secrets: Collection[str]) -> str:
    """Returns as much of the end of a failed run's output as the cluster keeps. It is masked before it is cut."""
    is_cut = was_killed(status) or status == os.EX_TEMPFAIL  # The job was stopped, because it has lost its lock.
    text = output.decode(errors="replace")
    end = _start_of_last_messages(text) if is_cut else len(text)
    tail = safe_tail(text[:end], OUTPUT_MAX, secrets, is_cut=is_cut, epilogue=text[end:], interruption=_INTERRUPTION)
    return mask_text(tail).encode()[-OUTPUT_BYTES_MAX:].decode(errors="ignore")


def _start_of_last_messages(text: str) -> int:
    """Returns where the closing messages of `lockd run` begin. The first can continue the job's unfinished line."""
    start = len(text)
    while text.endswith("\n", 0, start):
        found = text.rfind("lockd: ", text.rfind("\n", 0, start - 1) + 1, start)
        if found < 0:
            break
        start = found
    return start
