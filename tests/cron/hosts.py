"""Provides a group of hosts that run one crontab, for tests of `lockd cron`."""

import os

from tests.cron.schedulers import FakeClock, Scheduler, replace_file, unix
from tests.support.eventually import eventually

UNTIL_GO = "until [ -e go ]; do sleep 0.05; done"
KEY = "2024-01-01T04:00"


class Hosts:
    """Starts schedulers that share a crontab, a home directory and a clock, which is first at 03:00."""

    def __init__(self, folder, endpoint):
        self.home = folder / "home"
        self.home.mkdir()
        self.crontab = self.home / "crontab"
        self.clock = FakeClock(folder / "clock", unix("2024-01-01T03:00"))
        self.environment = os.environ | {"LOCKD_ENDPOINTS": endpoint}
        self.started: list[Scheduler] = []
        self._folder = folder

    def write(self, **commands):
        """Writes a crontab with a job at 04:00 for each command."""
        replace_file(self.crontab, "".join(f"# lockd: {name}\n0 4 * * * {line}\n" for name, line in commands.items()))

    def start(self, *options, is_awaited=True, **more):
        log = self._folder / f"log{len(self.started)}"
        self.started.append(Scheduler(self.crontab, log, self.environment, self.clock, *options, forks=True, **more))
        if is_awaited:
            self.started[-1].wait_for("lockd cron: connected to the cluster")
        return self.started[-1]

    def reach(self, time=KEY):
        self.clock.set(unix(time))

    def go(self):
        (self.home / "go").touch()

    def read(self, name):
        return (self.home / name).read_text()

    def wait_for(self, start, count=1):
        """Waits until so many lines in the logs of all schedulers begin with this text, and returns those lines."""

        def found():
            lines = [line for each in self.started for line in each.lines if line.startswith(start)]
            return lines if len(lines) >= count else []

        try:
            return eventually(found)
        except AssertionError as error:
            error.add_note("\n".join(line for each in self.started for line in each.lines))
            raise

    def close(self):
        for each in self.started:
            each.kill_all()
