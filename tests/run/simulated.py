"""Runs `Execution` in simulated time, with stand-ins for the command's processes and for the cluster.

Time passes only while the run sleeps, so a test can place a fault at any moment and check when each reaction comes.
Expect an exact time only if it follows from the test's plan or from an option. Where an internal pause or margin
comes into it, check the order of events and the bounds that users rely on.

tests/cli/run/ covers the same code with real processes.
"""

import math
import signal
from collections.abc import Callable
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from lockd.run.execution import Command, Execution
from lockd.run.loss_reason import Ending
from lockd.run.messages import Console
from lockd.run.options import RunOptions
from lockd.run.signals import Signals
from lockd.supervision.child import Child, exit_code
from lockd.supervision.processes import Process
from lockd_client import LockLost, SuccessNotRecorded

TOKEN = 7
START = 1000.0
SLEEPS_MAX = 2000
UNUSED_PID = 2**30


class Timeline:
    """A clock that runs planned actions. `events` has the first time of each thing that the run did, in order."""

    def __init__(self) -> None:
        self.now = 0.0
        self.events: dict[str, float] = {}
        self.is_woken = False
        self._planned: list[tuple[float, Callable[[], object]]] = []
        self._sleeps = 0

    def read(self) -> float:
        return START + self.now

    def at(self, moment: float, action: Callable[..., object], *arguments: Any) -> None:
        self._planned.append((moment, lambda: action(*arguments)))
        self._planned.sort(key=lambda each: each[0])

    def note(self, event: str) -> None:
        self.events.setdefault(event, round(self.now, 2))

    def wake(self) -> None:
        self.is_woken = True

    def skip(self, seconds: float) -> None:
        """Lets time pass while the run is suspended."""
        self.now += seconds

    def sleep(self, seconds: float) -> None:
        self._sleeps += 1
        assert self._sleeps < SLEEPS_MAX, f"the run never ends: {self.events}"
        end = self.now + max(0.0, seconds) + 1e-6  # Like a real sleep, it ends a little late.
        while self._planned and self._planned[0][0] <= end and not self.is_woken:
            moment, action = self._planned.pop(0)
            self.now = max(self.now, moment)
            action()
        if not self.is_woken:
            self.now = max(self.now, end)
        self.is_woken = False


class FakeWatchdog:
    """Records the times at which the watchdog would send SIGTERM and SIGKILL."""

    def __init__(self) -> None:
        self.terminate_at = math.inf
        self.kill_at = math.inf

    def set_deadlines(self, terminate_at: float, kill_at: float) -> None:
        self.terminate_at = terminate_at - START
        self.kill_at = kill_at - START


class FakeChild:
    """Stands in for `Child`, but has its real `enforce()`. Its processes run until a signal or the test ends them."""

    enforce = Child.enforce

    def __init__(self, timeline: Timeline, watchdog: FakeWatchdog) -> None:
        self.background: list[str] = []
        """The names of the command's other processes."""
        self.ignored: set[int] = set()
        self.is_other_user = False
        self.has_hidden_daemons = False
        self.daemon_names: list[str] = []
        self.group_signals: list[tuple[int, bool, bool]] = []
        self.environment: dict[str, str] = {}
        self.is_closed = False

        self.status: int | None = None
        self.is_started = self.is_stopped = self.is_terminated = self.is_killed = self.needs_witness = False
        self.may_kill = True
        self.lost_helper = ""
        self.background_failure = None
        self.launchers: set[str] = set()
        self.terminal = Mock(exists=False, is_ours=lambda: False)
        self.track_sessions = self.interrupt_terminal_wait = Mock()
        self._watchdog = watchdog
        self._timeline = timeline
        self._uncollected_status: int | None = None
        self._got_ctrl_z = False

    def press_ctrl_z(self) -> None:
        self.is_stopped = self._got_ctrl_z = True
        self._timeline.wake()

    def exit(self, status: int = 0) -> None:
        if self._uncollected_status is None:
            self._uncollected_status = status
            self._timeline.wake()

    def end_background(self) -> None:
        if self.background:
            self.background = []
            self._timeline.wake()

    @property
    def code(self):
        return None if self.status is None else exit_code(self.status)

    def start(self, environment, *, shares_terminal):
        assert self.is_killed or self._timeline.now < self._watchdog.kill_at < math.inf
        self.is_started = True
        self.environment = environment
        self.shares_terminal = shares_terminal

    def poll(self):
        self.status = self._uncollected_status
        got_ctrl_z = self._got_ctrl_z
        self._got_ctrl_z = False
        return got_ctrl_z

    def _group(self):
        return UNUSED_PID

    def kill(self):
        return self.signal(signal.SIGKILL)

    def signal(self, number):
        if self.is_other_user:
            return False
        self._timeline.note(signal.Signals(number).name)
        if number in self.ignored:
            return True
        if number == signal.SIGTSTP:
            self.is_stopped = True
        else:
            self.exit(-number)
            self.end_background()
        return True

    signal_all = signal_command = signal

    def stop(self):
        self._timeline.note("SIGSTOP")

    def resume(self):
        self._timeline.note("SIGCONT")

    def tracked(self):
        return [Process(UNUSED_PID, name, "S", 0, 0, 0) for name in self.background]

    remaining_work = _survivors = tracked

    def daemons(self):
        return [Process(UNUSED_PID, name, "S", 0, 0, 0) for name in self.daemon_names]

    def may_have_hidden_daemons(self):
        return self.has_hidden_daemons

    def take_received_signals(self):
        found = self.group_signals
        self.group_signals = []
        return found

    def serve_terminal(self):
        return math.inf

    def lend_terminal(self):
        return self.terminal.exists

    def close(self):
        self.is_closed = True


class FakeHold:
    """Stands in for a held lock and its client. Its lease is full until `stop_renewals()` is called."""

    def __init__(self, timeline: Timeline) -> None:
        self.errors: dict[str, BaseException] = {}
        """The error that each of these methods raises."""
        self.has_ended = False
        """Whether the cluster has ended the hold. The client finds that out only by asking."""
        self.failures: list[tuple[str, int, bool]] = []
        self.extended_to = 0.0
        self.trouble = ""
        """What the client says about the lease."""

        self.names = [("a", False)]
        self.token = TOKEN
        self.ttl = 60.0
        self.key = self.record = ""
        self.attempt = 1
        self.held_slots: dict[str, tuple[int, ...]] = {}
        self.asked = None
        self._timeline = timeline
        self._expires_at = math.inf
        self._stop_by: float | None = None
        self._notify_lost = self._notify_wanted = lambda: None

    def stop_renewals(self) -> None:
        self._expires_at = self._timeline.now + self.ttl

    def lose(self) -> None:
        self._expires_at = self._timeline.now
        self._notify_lost()

    def break_within(self, seconds: float) -> None:
        self._stop_by = self._timeline.now + seconds
        self.lose()

    def end_unnoticed(self) -> None:
        self.has_ended = True

    def want(self) -> None:
        self._notify_wanted()

    @property
    def owned(self):
        return self.remaining() > 0

    def remaining(self):
        return max(0.0, min(self.ttl, self._expires_at - self._timeline.now))

    def time_to_stop(self):
        return None if self._stop_by is None else max(0.0, self._stop_by - self._timeline.now)

    def on_lost(self, callback):
        self._notify_lost = callback

    def on_wanted(self, callback):
        self._notify_wanted = callback

    def locked(self):
        if self.has_ended:
            self.lose()

    def check_token(self, name, token):
        return (name, token) == ("a", TOKEN) and not self.has_ended

    def renew(self, _token, ttl):
        self.extended_to = ttl

    def mark_finished(self, _token):
        self._timeline.note("finished")

    def record_failure(self, _token, cause, code, *, final):
        if "record_failure" in self.errors:
            raise self.errors["record_failure"]
        if not self.has_ended:
            self.failures.append((cause, code, final))
        return not self.has_ended

    def release(self, *, succeeded=False):
        if "release" in self.errors:
            raise self.errors["release"]
        is_lost = self.has_ended or not self.owned
        self._timeline.note("succeeded" if succeeded and not is_lost else "released")
        if is_lost and succeeded:
            raise SuccessNotRecorded(reason="") from LockLost()
        if is_lost:
            raise LockLost


class SimulatedSignals(Signals):
    """Handles signals as `Signals` does, but neither sleeps, stops nor sets an alarm in real time."""

    run: SimulatedRun

    def sleep(self, seconds):
        self.run.timeline.sleep(seconds)

    def wake(self):
        self.run.timeline.wake()

    @contextmanager
    def recording(self):
        yield

    @contextmanager
    def stopping(self, number, *, whole_job):
        self.pending_stop = number
        yield
        if self.pending_stop:
            self.pending_stop = 0
            self.run.timeline.note("job suspended" if whole_job else "suspended")
            self.run.hold.stop_renewals()
            self.run.timeline.skip(self.run.suspension)

    def cancel_stop(self):
        self.pending_stop = 0


class SimulatedRun:
    """One `lockd run` of the command `job` under the lock `a`, whose TTL is 60 s. Times count from its start."""

    def __init__(self, monkeypatch) -> None:
        self.timeline = Timeline()
        self.at = self.timeline.at
        self.events = self.timeline.events
        self.watchdog = FakeWatchdog()
        self.child = FakeChild(self.timeline, self.watchdog)
        self.hold: Any = FakeHold(self.timeline)
        self.suspension = 0.0
        """For how long the run stays suspended after a stop signal."""
        self.on_start = Mock()
        self.is_terminal = False
        self._lines: list[str] = []

        time = SimpleNamespace(monotonic=self.timeline.read)
        monkeypatch.setattr(SimulatedSignals, "run", self, raising=False)
        for name, stand_in in {
            "lockd_client.now": self.timeline.read,
            "lockd.run.signals.time": time,
            "lockd.run.supervisor.time": time,
            "lockd.run.supervisor.clock": self.timeline.read,
            "lockd.supervision.kernel.clock": self.timeline.read,
            "lockd.supervision.killing.terminate": lambda _group, _find: self.child.signal(signal.SIGTERM),
            "lockd.run.execution.Child": self._fork,
            "lockd.run.execution.Signals": SimulatedSignals,
            "lockd.run.execution.describe_work": str,
            "lockd.run.execution.describe_loss": lambda _client, names, *_, **__: Ending(f"{names[0]} was taken away"),
            "lockd.run.execution.describe_lease": lambda hold, *_, **__: hold.trouble,
            "lockd.run.supervisor.describe_lease": lambda hold, *_, **__: hold.trouble,
        }.items():
            monkeypatch.setattr(name, stand_in)

    @property
    def said(self) -> str:
        return "\n".join(self._lines)

    @property
    def order(self) -> list[str]:
        """The names of the events, in the order in which they first happened."""
        return list(self.events)

    @property
    def grace(self) -> float:
        """The seconds between SIGTERM and SIGKILL."""
        return round(self.events["SIGKILL"] - self.events["SIGTERM"], 1)

    def receive(self, number: int) -> None:
        """Calls the run's handler for a signal."""
        handler = signal.getsignal(number)
        assert callable(handler)
        handler(number, None)
        self.timeline.wake()

    def prepare(self, command: str = "job", **options: Any) -> Execution:
        console = Console(self._lines.append, self.is_terminal, lambda *words: " ".join(words))
        has_ticket = bool(self.hold.key)
        self.hold.key = self.hold.record = options.get("once", self.hold.key)
        job = Command(command.split(), "job")
        return Execution(job, RunOptions(ttl=60, **options), console, {}, has_ticket=has_ticket)

    def execute(self, command: str = "job", **options: Any) -> int:
        """Carries out the run with these `RunOptions`, and returns its exit code."""
        with self.prepare(command, **options) as self.execution:
            with self.execution.guarding(self.hold, self.hold):
                self.execution.supervise(self.on_start)
            outcome = self.execution.finish()
        assert self.child.is_closed
        self._lines.append(outcome.error)
        return outcome.code

    def _fork(self, _command, *, needs_witness):
        self.child.needs_witness = needs_witness
        return self.child
