"""Carries out one `lockd run` from the grant of its lock: it starts the command, supervises it, and releases."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple, Self

from lockd.escape import escaped
from lockd.run.descriptions import describe_work
from lockd.run.loss_reason import Ending, describe_lease, describe_loss
from lockd.run.messages import Console, Messages
from lockd.run.minimum_hold import MinimumHold
from lockd.run.nesting import Nesting
from lockd.run.notices import Notices
from lockd.run.options import RunOptions
from lockd.run.outcome import Answer, Cause, Facts, Failure, Outcome, Release, decide, failure_of
from lockd.run.signals import Signals
from lockd.run.supervisor import Supervisor
from lockd.supervision.child import BY_SIGNAL, Child, exit_code
from lockd.supervision.scripts import find_launches
from lockd.wording import log_time

if TYPE_CHECKING:
    from lockd_client import Lock, LockdClient

STOP_TIMEOUT_DIVISOR = 6
"""By default, the stop timeout is the TTL divided by this number."""
STOP_TIMEOUT_MAX_S = 10.0
RECORD_PAUSE_S = 0.2
"""The pause between two tries to record a failure."""
BREAK_TIMEOUT_S = 1.0
"""By default, a command whose lock is being broken gets at most this long between SIGTERM and SIGKILL."""

_INTERRUPTED = "a signal ended the wait for the cluster"
_LOST_FIRST = "the lock was lost first"


class Command(NamedTuple):
    """A command line to execute, with the name by which messages and the default reason call it."""

    arguments: list[str]
    name: str


class Execution:
    """Manages the processes and signal handlers of one run, as a context manager.

    It forks, so create it before connecting to the cluster. Acquire the lock and call `supervise()` inside
    `guarding()`. Then call `finish()`, and after the context has ended, `must_die_of_sigint()`.
    """

    def __init__(
        self, command: Command, options: RunOptions, console: Console, variables: dict[str, str], *, has_ticket: bool
    ) -> None:
        """Prepares to run the command with these variables added to its environment."""
        self._what = escaped(command.name)
        self._options = options
        self._variables = variables
        self._launches = find_launches(command.arguments, os.environ | variables)
        may_have_record = has_ticket or bool(options.record_option)
        self._child = Child(command.arguments, needs_witness=may_have_record or options.single_sigterm)
        self._signals = Signals(self._child, options.forward_to, single_sigterm=options.single_sigterm)
        self._messages = Messages(console)
        self.nesting = Nesting(independent=options.independent, may_keep_hold=options.at_least > 0)

    def __enter__(self) -> Self:
        self._signals.__enter__()
        return self

    def __exit__(self, *exception: object) -> None:
        try:
            self._signals.__exit__(*exception)
        finally:
            self.nesting.close()
            if not self._child.is_started:
                self._child.close()
            self._messages.close()

    @contextmanager
    def guarding(self, client: LockdClient, lock: Lock) -> Iterator[None]:
        """Prepares to run under this lock. If the block raises, it ends the command and releases the lock."""
        options = self._options
        self._client, self._lock = client, lock
        self._notices = Notices(lock, options.when_wanted, options.when_asked)
        self._minimum = MinimumHold(
            client, lock, options.at_least, self._signals, self._messages.console, may_expire=not options.lock_delay
        )
        self._supervisor = Supervisor(
            self._child,
            lock,
            self._what,
            *self._stop_timeouts(),
            self._signals,
            not options.close,
            self._notices,
            self._messages,
            options.time_limit,
        )
        try:
            yield
        except BaseException:
            is_started = self._child.is_started
            self._supervisor.end(releases=not (is_started and (self._minimum.left() or self._launches.launchers)))
            raise

    def supervise(self, on_start: Callable[[], object]) -> None:
        """Runs the command until it and its background processes have exited.

        `on_start` is called first, unless someone has killed the process that was waiting to execute the command.
        """
        self._child.poll()
        self._has_started = self._child.status is None and not self._child.lost_helper
        if self._has_started:
            on_start()
        lock, options = self._lock, self._options
        # The cluster may have lowered the TTL.
        self._supervisor.stop_timeout, self._supervisor.break_timeout = self._stop_timeouts()
        self._minimum.begin(lock.ttl)
        lock.on_lost(self._signals.wake)
        self._notices.listen(self._signals.wake)
        self._child.needs_witness = bool(lock.key) and not options.trust_exit_code
        with self._signals.job_control():
            variables = self.nesting.environment(lock.token, waits_for_background=not options.close)
            self._supervisor.start(self._variables | _environment(lock) | variables)
            self._supervisor.watch()

    def finish(self) -> Outcome:
        """Releases the lock as the outcome demands, and returns that outcome. The caller prints its error."""
        if not self._supervisor.termination:
            self._supervisor.warn_about_daemons()
        self._child.close()
        self._signals.handle_group_signals()
        facts = self._facts()
        names, token = [name for name, _ in self._lock.names], self._lock.token
        planned = decide(facts)
        self._say(planned.notes)
        failure = self._failure(facts, planned)
        self._signals.ended_by = 0  # Only a further signal ends the wait for --at-least.
        problem = self._record(failure) if failure else ""
        has_outwaited_lease = problem not in ("", _LOST_FIRST) and not self._lock.owned
        answer, error = self._release(planned.release)
        if has_outwaited_lease and answer is Answer.LOST:  # The command had its lock to the end, so its code stands.
            answer = Answer.FAILED
            error = problem
        if facts.termination:
            needs_reason = facts.termination.cause is Cause.TAKEN
        else:
            needs_reason = answer in (Answer.LOST, Answer.LOST_LATER)
        may_remain = planned.release is Release.NEVER
        loss = describe_loss(self._client, names, token, may_remain=may_remain) if needs_reason else Ending("")
        why_lost = ""
        if facts.termination and not loss.is_explained:
            why_lost = facts.termination.why
        elif needs_reason and not loss.is_explained:
            why_lost = describe_lease(self._lock, token)
        outcome = decide(facts._replace(at=log_time(), answer=answer, error=error, loss=loss.text, why_lost=why_lost))
        self._say(outcome.notes[len(planned.notes) :])
        return outcome

    def must_die_of_sigint(self, code: int) -> bool:
        """Returns whether SIGINT ended the run. Unless this process dies of it, a calling script would go on."""
        is_in_script = os.getpgrp() != os.getpid()  # A group leader is not part of a script.
        stops_script = code != 0 and self._signals.got_ctrl_c and is_in_script
        return stops_script or (code == BY_SIGNAL + signal.SIGINT and self._signals.got_sigint)

    def _stop_timeouts(self) -> tuple[float, float]:
        """Returns the seconds between SIGTERM and SIGKILL if the lock cannot be renewed, and if it is being broken."""
        ttl, given = self._lock.ttl, self._options.grace
        stop_timeout = min(STOP_TIMEOUT_MAX_S, ttl / STOP_TIMEOUT_DIVISOR) if given is None else min(given, ttl / 2)
        return stop_timeout, min(stop_timeout, BREAK_TIMEOUT_S) if given is None else stop_timeout

    def _facts(self) -> Facts:
        child, lock, supervisor = self._child, self._lock, self._supervisor
        assert child.status is not None
        return Facts(
            what=self._what,
            names=supervisor.names(),
            code=exit_code(child.status),
            at=log_time(),
            work=describe_work(lock.record) if lock.record else "",
            runs_command=self._messages.console.suggest("runs list", lock.names[0][0]),
            trusts_exit_code=self._options.trust_exit_code,
            waits_for_background=not self._options.close,
            has_minimum_left=self._minimum.left() > 0,
            has_lock_delay=self._options.lock_delay > 0,
            is_being_broken=lock.time_to_stop() is not None,
            has_started=self._has_started,
            killed_by=max(0, -child.status),
            termination=supervisor.termination,
            exceeded_limit=supervisor.exceeded_limit,
            crashed_by=supervisor.crashed_by,
            lost_helper=child.lost_helper,
            stopped_by=self._signals.stopped_by,
            warned_by=self._signals.warned_by,
            was_told_to_stop=self._signals.was_told_to_stop,
            ended_by=self._signals.ended_by,
            background_failure=child.background_failure,
            has_survivors=supervisor.has_survivors,
            launchers=tuple(sorted(child.launchers | self._launches.launchers)),
            has_stopped_launcher=bool(child.launchers),
            submitter=self._launches.submitter,
        )

    def _failure(self, facts: Facts, planned: Outcome) -> Failure | None:
        """Returns the failure to record. A host that shuts down may signal the work just before this process."""
        failure = failure_of(facts, planned)
        if failure is None or not (failure.has_had_turn and self._options.no_retry):
            return failure
        was_signalled = failure.cause == "signal" or failure.code > BY_SIGNAL
        if was_signalled and self._signals.wait_for_order_to_stop():
            return Failure("stopped", self._signals.stopped_by)
        return failure

    def _record(self, failure: Failure) -> str:
        """Records a failure, or returns why it could not. It warns if one that should be final may be repeated."""
        is_final = failure.has_had_turn and self._options.no_retry
        try:
            with self._signals.recording():
                problem = self._send_failure(failure, is_final=is_final)
        except KeyboardInterrupt:
            problem = _INTERRUPTED
        if problem and is_final:
            self._say((f"warning: the failure of {self._what} was not recorded, so it may run again: {problem}",))
        return problem

    def _send_failure(self, failure: Failure, *, is_final: bool) -> str:
        """Sends a failure to the cluster, or returns why it could not.

        Unless the work was cut off, it tries until the lease ends. A signal ends that if the work may run again anyway.
        """
        from lockd_client import LockdError, OutcomeUnknown, Unavailable

        problem = _LOST_FIRST
        while self._lock.owned:
            try:
                if self._client.record_failure(self._lock.token, failure.cause, failure.code, final=is_final):
                    return ""
                return _LOST_FIRST
            except LockdError as error:
                problem = escaped(error.last_error or str(error))
                if not (failure.has_had_turn and isinstance(error, (OutcomeUnknown, Unavailable))):
                    break
            if self._signals.was_told_to_stop and not is_final:
                break
            self._signals.sleep(RECORD_PAUSE_S)
        return problem

    def _release(self, release: Release) -> tuple[Answer, str]:
        """Carries out a release, and returns its result with the text of any error."""
        from lockd_client import LockdError, LockLost, SuccessNotRecorded

        lock, if_lost = self._lock, Answer.LOST
        if release is Release.NEVER:
            return Answer.OK, ""
        try:
            if release is Release.AS_SUCCESS:
                # A ticket can have both a key and --at-least, and only a release records the success.
                self._minimum.may_expire = False
                self._minimum.leave_or_wait()
                with self._signals.recording():
                    lock.release(succeeded=True)
            elif release is Release.AFTER_MINIMUM:
                if not (lock.owned and self._client.check_token(lock.names[0][0], lock.token)):
                    return Answer.LOST, ""
                if_lost = Answer.LOST_LATER
                if self._minimum.leave_or_wait():
                    return Answer.OK, ""
                lock.release()
            else:
                lock.release()
        except KeyboardInterrupt:
            return Answer.UNKNOWN, _INTERRUPTED
        except SuccessNotRecorded as error:
            if isinstance(error.__cause__, LockLost) and not error.is_unknown:
                return Answer.LOST, ""
            return Answer.UNKNOWN if error.is_unknown else Answer.FAILED, escaped(error.last_error)
        except LockLost:
            return if_lost, ""
        except LockdError as error:
            return Answer.FAILED, escaped(error.last_error)
        self.nesting.holds_nothing = True
        return Answer.OK, ""

    def _say(self, notes: tuple[str, ...]) -> None:
        if notes:
            self._messages.say("\n".join(f"lockd: {note}" for note in notes))


def _environment(lock: Lock) -> dict[str, str]:
    """Returns the variables that tell the command what it holds. Each lock or semaphore has one line."""
    names, held = [name for name, _ in lock.names], lock.held_slots
    if lock.key:  # A run that may overlap also holds a lock for its key, which is no concern of the command.
        names = names[:1]
    variables = {"LOCKD_NAME": "\n".join(names), "LOCKD_FENCE": str(lock.token)}
    if held:  # Otherwise the command inherits the slots of an enclosing run.
        variables["LOCKD_SLOTS"] = "\n".join(",".join(map(str, held[name])) for name in names if name in held)
    if lock.key:
        variables |= {"LOCKD_RUN_KEY": lock.key, "LOCKD_ATTEMPT": str(lock.attempt)}
    return variables
