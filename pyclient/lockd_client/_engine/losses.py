"""Describes why a lock or a session was lost, for its error and for the log.

A description states only what the client has observed, or what a node has told it. Often several facts are involved, as
when a pause left too little time to get past a dead node, so each gets a sentence and none is chosen as the cause.
"""

from dataclasses import dataclass
from typing import NamedTuple

from lockd_client._rpc.retry import Failure
from lockd_client.errors import LockLost, SessionLost
from lockd_client.proto import lockd_pb2

FAILURES_BEFORE_LOGGING = 2
"""Renewals count as failing after this many failed attempts. A single one is part of an ordinary failover."""


@dataclass(frozen=True, slots=True)
class Loss:
    """Contains what the client knows about the end of a hold or a session.

    Attributes:
        facts: Full sentences, in which "it" is the lock or the session.
        endpoints: The nodes that were asked for a renewal.
        last_error: The last failure of each of those nodes.
        advice: What the author of a Python program can do about it.
    """

    facts: str
    endpoints: tuple[str, ...] = ()
    last_error: str = ""
    advice: str = ""

    def __str__(self) -> str:
        sentences = [self.facts, self.advice]
        if self.last_error:
            sentences.append(f"Tried {', '.join(self.endpoints)}. Last error: {self.last_error.rstrip('.')}.")
        return " ".join(filter(None, sentences))

    def as_error[ErrorT: (LockLost, SessionLost)](self, kind: type[ErrorT]) -> ErrorT:
        error = kind(self.last_error or self.facts, endpoints=self.endpoints)
        error._why_lost = str(self)
        return error


SIMULATED = Loss("A test simulated this with lockd.testing.")
CLIENT_CLOSED = Loss("It was still in use when its client was closed.", advice="Close the client last.")
SESSION_CLOSED = Loss("The program closed the session.")
INHERITED = Loss("It belongs to the parent of this forked process.")
CLUSTER_REPLACED = Loss("The client's endpoints now lead to another cluster than the one that granted it.")
TIMERS_FAILED = Loss("The client stopped renewing it after an internal error.")
NOT_HELD = Loss("A node said that the hold had already ended. `lockd history` shows how.")
TOKEN_UNKNOWN = Loss("A call to convert or detach it was interrupted, and the client could not find out the result.")


def rejected_by(endpoint: str, *, is_session: bool) -> Loss:
    """Returns the loss of a lease whose renewal a node has rejected."""
    node = f"The node {endpoint}" if endpoint else "A node"
    if is_session:
        facts = f"{node} said that the session had been closed or had expired, although its TTL had not run out here."
    else:
        facts = f"{node} refused to renew it, because this client no longer held it. `lockd history` shows why."
    return Loss(facts, (endpoint,) if endpoint else ())


def taken_away(notice: lockd_pb2.Notice | None) -> Loss:
    """Returns the loss of a hold that someone else has ended. `notice` is None unless a node has said who or why."""
    if notice is None:
        return Loss("A node said that another client had released it with its fencing token, or broken it anonymously.")
    identity = f" as {notice.by_identity}" if notice.by and notice.by_identity else ""
    why = f" ({notice.reason})" if notice.reason else ""
    return Loss(f"It was broken by {notice.by or notice.by_identity or 'an admin'}{identity}{why}.")


class Setbacks(NamedTuple):
    """Records what has kept a lease from being renewed since its last renewal. Any thread may read it.

    Attributes:
        errors: The last error of each endpoint that was tried, with the most recent one last.
        failures: The number of failed attempts.
        failed_at: The time of the last one.
        pause: The longest time by which the lease's timer was late.
        without_progress: The time between two calls of `progress()`, if renewals had stopped in between.
    """

    errors: tuple[tuple[str, str], ...] = ()
    failures: int = 0
    failed_at: float = 0.0
    pause: float = 0.0
    without_progress: float = 0.0

    @property
    def last_endpoint(self) -> str:
        return self.errors[-1][0] if self.errors else ""

    @property
    def last_error(self) -> str:
        """Lists each error after the endpoints that had it."""
        endpoints: dict[str, list[str]] = {}
        for endpoint, error in self.errors:
            endpoints.setdefault(error, []).append(endpoint)
        return "; ".join(f"{', '.join(affected)}: {error}" for error, affected in endpoints.items())

    def with_failure(self, failure: Failure, time: float) -> Setbacks:
        """Adds a failed attempt. The engine reports a broken link twice, for a call on it and for a waiting call."""
        others = [each for each in self.errors if each[0] != failure.endpoint]
        failures = self.failures + (time != self.failed_at)
        return Setbacks(
            (*others, (failure.endpoint, failure.summary)), failures, time, self.pause, self.without_progress
        )

    def as_loss(
        self, *, ttl: float, unrenewed: float, progress_within: float, about_process: str, unanswered: str
    ) -> Loss:
        """Explains a lease that has not been renewed for `unrenewed` seconds.

        `about_process` says why the renewal process did not make up for a pause. `unanswered` is the endpoint of a
        renewal that has had no response, if there is one.
        """
        facts = [f"No renewal succeeded for {unrenewed:.1f} s, and the TTL is {ttl:g} s."]
        errors = self.errors
        if self.without_progress:
            facts.append(
                f"Renewals stopped because progress() was not called for {self.without_progress:.1f} s, and "
                f"progress_within is {progress_within:g} s."
            )
        if self.pause:
            facts.append(f"This process's threads did not run for at least {self.pause:.1f} s.")
        if unanswered and not errors:
            errors = ((unanswered, "no answer yet"),)
        return Loss(
            " ".join(facts),
            endpoints=tuple(endpoint for endpoint, _ in errors),
            last_error=self._replace(errors=errors).last_error,
            advice="" if self.without_progress else about_process,
        )


NO_SETBACKS = Setbacks()

PROCESS_SUSPENDED = "Its renewal process did not renew it either. Usually the process or its host was suspended."
PROCESS_NOT_READY = (
    "Its renewal process was not ready in time, as happens on a host that is short of CPU. Use a longer TTL."
)


def no_process(why: str) -> str:
    return (
        f"If a long C call or a busy loop kept the GIL, no renewal process could take over, because {why}. Use a "
        "longer TTL, or run the program under `lockd run`."
    )


def process_failed(how: str) -> str:
    return f"Its renewal process could not take over, because it {how}."


def process_unanswered(why: str) -> str:
    return f"Its renewal process tried to renew it, without success ({why.rstrip('.')})."
