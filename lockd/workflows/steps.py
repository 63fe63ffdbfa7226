"""What a workflow is made of: steps, what each is given, and how it may end.

A step may be begun again at any time: after a crash, by another worker, or after trouble that passed. So it first looks
what an earlier attempt has done (Run.recall), and what it does twice has the effect of once.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol


class Failed(Exception):
    """The job cannot succeed. The text is shown to people, so it has no passwords."""


class TryAgain(Exception):
    """Trouble that may pass, such as a server that does not answer. The step is done again after a while, until the
    job's limit for an outage is met. OSError, and the errors of connections of the libraries in use, count as the same.
    """


class Stopped(Exception):
    """This worker may not go on with the job: it stops, a lock was lost, or the job was cancelled or deleted.

    Steps must not catch this exception.
    """


class Run(Protocol):
    """One job in the hands of one worker."""

    @property
    def job_id(self) -> str: ...

    @property
    def spec(self) -> Mapping[str, Any]:
        """What was submitted."""
        ...

    def recall(self, key: str, default: Any = None) -> Any:
        """What a step, or an earlier attempt at one, has remembered."""
        ...

    def remember(self, **values: Any) -> None:
        """Keeps values, which JSON can hold, with the job. They are on disk when this returns. Raises Stopped."""
        ...

    def report(self, message: str, level: str = "INFO") -> None:
        """Tells people: with the job, in the log, and wherever else reports go. level: INFO, WARN or ERROR."""
        ...

    def status(self, message: str) -> None:
        """Replaces the job's message without adding a report. Use it for news that is outdated within seconds."""
        ...

    def progress(self, complete: int, total: int) -> None:
        """To be called before the report that says so."""
        ...

    def lock(self, *, exclusive: Collection[str] = (), shared: Collection[str] = ()) -> None:
        """Takes all of these locks at once, or waits and shows for whom. They are held until unlock(), or the job's
        end. After a crash a step takes again what it needs. Locks that this run holds already are not taken again. One
        that it holds as shared and needs exclusive is freed first, and others may have it in between.

        Raises Stopped, and Failed where the wait would never end, since others wait for what this run holds.
        """
        ...

    def unlock(self, *names: str) -> None:
        """Locks that were taken together are freed together, with the last of them. Raises Stopped."""
        ...

    def check(self) -> None:
        """To be called before each act that cannot be undone. Raises Stopped where this worker may not go on."""
        ...

    def pause(self, seconds: float) -> None:
        """Waits, after something has got on: trouble that follows is a new one. Raises Stopped as soon as this worker
        may not go on.
        """
        ...


class Step(NamedTuple):
    name: str
    act: Callable[[Run], None]


@dataclass(frozen=True, slots=True)
class Workflow:
    """kind: of its jobs, and the name of their queue. owner: of a job's locks, by its id, such as handover:TOKEN.
    at_once: how many of its jobs a process works on at a time; those that wait for locks do not count.
    """

    kind: str
    steps: tuple[Step, ...]
    failed: Callable[[Run, str], None] | None = None
    """Undoes what a job has begun that cannot succeed, or was cancelled or deleted; the text says why. Its locks are
    still held. It is begun again as a step is: after a crash, and after trouble that passes.
    """
    at_once: int = 4

    def owner(self, job_id: str) -> str:
        return f"{self.kind}:{job_id}"
