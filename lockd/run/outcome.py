"""Decides how `lockd run` ends: what happens to the lock and the run record, the exit code, and the messages.

`decide()` is a pure function of `Facts`. It is called once to choose the release, and again with the cluster's answer.
"""

import os
import signal
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from lockd.run.descriptions import signal_name
from lockd.supervision import processes
from lockd.supervision.child import BY_SIGNAL, exit_code
from lockd.supervision.launchers import PARALLEL, WAITING_FORMS
from lockd.wording import duration

if TYPE_CHECKING:
    from lockd_client.runs import FailureCause

TIMED_OUT = 124
"""The exit code after --time-limit has ended the work. timeout(1) uses the same one."""


class Cause(Enum):
    """Lists the ways in which a lock can make the supervisor end the work."""

    EXPIRING = auto()
    """Renewals failed, and SIGTERM ended the work before the lease ran out."""
    EXPIRED = auto()
    """Renewals failed until the lease ran out."""
    TAKEN = auto()
    """The lock was broken, or was found to be lost."""


class Termination(NamedTuple):
    """Records that the supervisor ended the work because of its lock."""

    cause: Cause
    what: str
    """The name of the command, or a phrase for its background processes."""
    at: str
    is_killed: bool = True
    """False if the work belongs to another user, and so went on until it exited by itself."""
    pause: float = 0.0
    """The seconds for which the supervisor did not run, if that may have cost the lock."""
    why: str = ""
    """What the client knew about the lock at that time, such as the errors of its renewals."""


class Release(Enum):
    """Lists what can be done with the lock. A run record counts all but `AS_SUCCESS` as a failed attempt."""

    AS_SUCCESS = auto()
    NOW = auto()
    """If the lock is being broken, this confirms that the work has stopped."""
    AFTER_MINIMUM = auto()
    """The lock is kept until --at-least is over."""
    NEVER = auto()
    """The lock is left to expire, so its lock delay applies and no break is confirmed."""


class Answer(Enum):
    """Lists the results of a release."""

    OK = auto()
    LOST = auto()
    """The hold had ended before the command exited."""
    LOST_LATER = auto()
    """The hold ended after the command had exited, but before --at-least was over."""
    FAILED = auto()
    UNKNOWN = auto()
    """A success may or may not have been recorded."""


class Facts(NamedTuple):
    """Everything that the outcome of a run depends on, once its command has exited."""

    what: str
    """The name of the command."""
    names: str
    """The names of the locks."""
    code: int
    """The command's exit code, as a shell reports it."""
    at: str
    """The current time, formatted for messages."""
    work: str = ""
    """The description of the run record, if there is one."""
    runs_command: str = ""
    """The command line that lists the run record."""
    trusts_exit_code: bool = False
    waits_for_background: bool = True
    has_minimum_left: bool = False
    has_lock_delay: bool = False
    is_being_broken: bool = False

    has_started: bool = True
    """False if the command's process, or one of its helpers, was killed before the command could start."""
    killed_by: int = 0
    """The signal that killed the command's own process."""
    termination: Termination | None = None
    exceeded_limit: float = 0.0
    """The value of --time-limit, if the work was ended because of it."""
    crashed_by: int = 0
    """The signal with which the command crashed, if it left processes behind that had to be stopped."""
    lost_helper: str = ""
    """Either "watchdog" or "witness" if someone killed that process."""
    stopped_by: int = 0
    """The first signal that told the work to stop."""
    warned_by: int = 0
    """A signal such as SIGUSR1, after which the work may have saved a checkpoint and exited."""
    was_told_to_stop: bool = False
    """Whether the supervisor was told to stop, as opposed to the work alone."""
    ended_by: int = 0
    """The terminating signal that was forwarded to background processes after the command had exited."""
    background_failure: processes.Failure | None = None
    """The background process that failed first."""
    has_survivors: bool = False
    """Whether processes on this host may have outlived SIGKILL."""
    launchers: tuple[str, ...] = ()
    """The programs with which the command starts work elsewhere."""
    has_stopped_launcher: bool = False
    """Whether one of them was still running when the work was told to stop."""
    submitter: str = ""
    """The program with which the command submits a batch job without waiting for it."""

    answer: Answer = Answer.OK
    error: str = ""
    """Why the release failed."""
    loss: str = ""
    """How the hold ended, if it was lost."""
    why_lost: str = ""
    """What the client can add to that, or to the termination."""


class Outcome(NamedTuple):
    """Says what `lockd run` does at its end. `notes` are printed at once, and `error` last."""

    release: Release
    code: int
    notes: tuple[str, ...] = ()
    error: str = ""


class Failure(NamedTuple):
    """Says why a run has failed, for its record."""

    cause: FailureCause
    code: int = 0
    has_had_turn: bool = False
    """False if the work was cut off because its supervisor was lost or told to stop."""


def failure_of(facts: Facts, outcome: Outcome) -> Failure | None:
    """Returns the failure to record before the release. The cluster knows by itself if the lock was the cause."""
    if not facts.work or not outcome.code or facts.termination:
        return None
    if facts.exceeded_limit:
        return Failure("time_limit", has_had_turn=True)
    if facts.lost_helper == "watchdog" or not facts.has_started:
        return Failure("signal", facts.killed_by or signal.SIGKILL)
    if facts.was_told_to_stop:
        return Failure("stopped", facts.stopped_by or facts.ended_by)
    if facts.lost_helper:  # SIGKILL to the command's process group also kills the witness.
        return Failure("signal", signal.SIGKILL, has_had_turn=True)
    if facts.killed_by or facts.stopped_by:
        return Failure("signal", facts.killed_by or facts.stopped_by, has_had_turn=True)
    return Failure("exit_code", outcome.code, has_had_turn=True)


def decide(facts: Facts) -> Outcome:
    """Returns the outcome of a run. The release never depends on `answer`, `error`, `loss` or `why_lost`."""
    if facts.termination:
        outcome = _after_termination(facts, facts.termination)
    elif facts.exceeded_limit or facts.crashed_by or facts.lost_helper:
        outcome = _after_kill(facts)
    else:
        outcome = _after_exit(facts)
    return _with_answer(facts, outcome)


def _after_termination(facts: Facts, termination: Termination) -> Outcome:
    """Returns the outcome for work that was ended because of its lock."""
    # A release would skip the lock delay, which is meant for work that was cut off. A break applies it anyway.
    must_expire = (facts.has_minimum_left or facts.has_lock_delay) and not facts.is_being_broken
    release = Release.NEVER if must_expire or _may_go_on(facts) else Release.NOW
    end = f"{termination.what} {'was killed' if termination.is_killed else 'kept running, and has now exited'}"
    text = {
        Cause.EXPIRING: f"{termination.what} was terminated because {facts.names} could not be renewed",
        Cause.EXPIRED: f"{facts.names} was lost because it could not be renewed; {end}",
        Cause.TAKEN: f"{facts.loss}; {end}",
    }[termination.cause]
    text += _what_goes_on(facts)
    if termination.pause:
        text += (
            f". `lockd run` did not run for {duration(termination.pause)}, usually because it or its host was "
            "suspended or overloaded. To survive such a pause, set --ttl to more than twice its length"
        )
    text += _why_lost(facts)
    return Outcome(release, os.EX_TEMPFAIL, error=f"{termination.at}: {text}")


def _after_kill(facts: Facts) -> Outcome:
    """Returns the outcome for work that was ended while its lock was safe."""
    if facts.exceeded_limit:
        code = TIMED_OUT
        text = f"{facts.what} was stopped at its time limit of {duration(facts.exceeded_limit)}"
        text += f", so {facts.work} is not recorded as done" if facts.work else ""
    elif facts.crashed_by:
        code = facts.code
        name = signal_name(facts.crashed_by)
        how = f"was killed by {name}" if facts.killed_by else f"exited with {code}, which stands for {name}"
        text = f"{facts.what} {how}, so the processes that it left behind were stopped"
    else:
        code = facts.code or BY_SIGNAL + signal.SIGKILL
        text = f"the {facts.lost_helper} of {facts.what} was killed, so {facts.what} was killed too"
    text += _what_goes_on(facts)
    if _may_go_on(facts) or (facts.has_lock_delay and not facts.is_being_broken):
        return Outcome(Release.NEVER, code, (f"{facts.at}: {text}. The lock is left to expire",))
    return Outcome(_plain_release(facts), code, (f"{facts.at}: {text}",))


def _after_exit(facts: Facts) -> Outcome:
    """Returns the outcome for work that ended by itself, or after a signal from someone else."""
    code = facts.code or (BY_SIGNAL + facts.ended_by if facts.ended_by else 0)
    failure, why = (0, "") if code or facts.trusts_exit_code else _unfinished(facts)
    notes: list[str] = []
    if failure and facts.work:
        code = failure
        notes.append(f"{why}, so {facts.work} is not recorded as done.")
        if not (facts.stopped_by or facts.warned_by):
            notes.append(f"{processes.HELPER_ADVICE}.")
        notes.append("If the command's exit code always says whether the work is finished, pass --trust-exit-code.")
    elif failure and not facts.stopped_by:
        notes.append(f"warning: {why}. To pass that failure on, `wait` for the process.")
    if _has_abandoned_work(facts, code):
        notes.append(f"warning: {facts.what} was stopped{_what_goes_on(facts)}, without the lock {facts.names}.")
        if facts.is_being_broken or facts.has_lock_delay:
            return Outcome(Release.NEVER, code, tuple(notes))
    if not code and facts.submitter:
        notes += _submission_warning(facts)
    return Outcome(Release.AS_SUCCESS if facts.work and not code else _plain_release(facts), code, tuple(notes))


def _has_abandoned_work(facts: Facts, code: int) -> bool:
    """Returns whether a signal from someone else has ended a launcher, but perhaps not the work that it started."""
    if code == BY_SIGNAL + signal.SIGKILL:
        return bool(facts.launchers)
    was_signalled = bool(code and facts.stopped_by) or code > BY_SIGNAL
    return was_signalled and not set(facts.launchers).issubset(PARALLEL)


def _with_answer(facts: Facts, outcome: Outcome) -> Outcome:
    """Corrects an outcome whose release has failed."""
    if facts.answer is Answer.OK or (facts.answer is Answer.LOST and facts.termination):
        return outcome
    if outcome.release is Release.AS_SUCCESS:
        return outcome._replace(code=os.EX_TEMPFAIL, error=f"{facts.at}: {_not_recorded(facts)}")
    if facts.answer is Answer.LOST:
        text = f"{facts.loss}, before {facts.what} exited{_why_lost(facts)}"
        return outcome._replace(code=os.EX_TEMPFAIL, error=f"{facts.at}: {text}")
    if facts.answer is Answer.LOST_LATER:
        note = f"{facts.loss}, before --at-least was over. Someone else may hold it now{_why_lost(facts)}"
    else:
        note = f"{facts.names} was not released, and will expire: {facts.error}"
    return outcome._replace(notes=(*outcome.notes, f"{facts.at}: {note}"))


def _why_lost(facts: Facts) -> str:
    return f". {facts.why_lost}" if facts.why_lost else ""


def _plain_release(facts: Facts) -> Release:
    return Release.AFTER_MINIMUM if facts.has_minimum_left else Release.NOW


def _may_go_on(facts: Facts) -> bool:
    """Returns whether the lock must be left to expire because some of the stopped work may still be running."""
    if facts.crashed_by and not facts.is_being_broken:  # The supervisor has waited for launchers such as ssh.
        return facts.has_survivors or facts.has_stopped_launcher
    return facts.has_survivors or bool(facts.launchers)


def _what_goes_on(facts: Facts) -> str:
    """Returns the sentence to append to a message about ended work, if some of that work may not have ended."""
    if facts.launchers:
        how = "" if facts.launchers == (facts.what,) else f" with {' and '.join(facts.launchers)}"
        return f". The work that it started elsewhere{how} may still be running"
    return ". Some of its processes may still be running" if facts.has_survivors else ""


def _unfinished(facts: Facts) -> tuple[int, str]:
    """Returns an exit code and the reason if the work is unfinished although the command exited with 0, or 0."""
    if number := facts.stopped_by or (facts.warned_by if facts.work else 0):
        return BY_SIGNAL + number, f"{facts.what} exited with 0 after {signal_name(number)}"
    if facts.waits_for_background and facts.background_failure:
        which, status = facts.background_failure.described(), facts.background_failure.status
        how = f"exited with {status}" if status > 0 else f"was killed by {signal_name(-status)}"
        return exit_code(status), f"{facts.what} exited with 0, but its background process {which} {how}"
    return 0, ""


def _submission_warning(facts: Facts) -> list[str]:
    """Returns the warning about a job that was only submitted, unless an option says that this is intended."""
    if facts.work and facts.trusts_exit_code:
        return []
    if not facts.work and not facts.waits_for_background:
        return []
    recorded = f", and {facts.work} counts as done even if the job fails" if facts.work else ""
    return [
        f"warning: {facts.submitter} only submits a job. The job runs without the lock {facts.names}{recorded}.",
        submission_advice(facts.submitter, "--trust-exit-code" if facts.work else "--close"),
    ]


def submission_advice(submitter: str, option: str) -> str:
    """Says how to run a batch job under a lock, and that `option` declares the submission itself to be the work."""
    waiting = WAITING_FORMS[submitter]
    return f"Put `lockd run` inside the job's script, or use {waiting}. If only the submission matters, pass {option}."


def _not_recorded(facts: Facts) -> str:
    why = (facts.loss or facts.error) + _why_lost(facts)
    if facts.answer is not Answer.UNKNOWN:
        return f"{facts.what} succeeded, but its success was not recorded, so it may run again: {why}"
    return (
        f"{facts.what} succeeded, but it is not known whether its success was recorded, so it may run again: "
        f"{why}\nTo find out: {facts.runs_command}"
    )
