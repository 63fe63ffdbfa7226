"""Imports all that `lockd cron` needs, for a fork server whose schedulers each read the time from a `FakeClock`."""

import os
from importlib import import_module
from pathlib import Path

from lockd_client import clock

_clock_file = Path()

clock.unix_time = lambda: float(_clock_file.read_text())  # Other modules import the function, so this comes first.
for name in ("cli.commands.cron", "cli.commands.run", "cron.init", "logs.streams"):
    import_module(f"lockd.{name}")
import_module("lockd.cron.spawning")._import_everything()
vars(import_module("lockd.cron.scheduler"))["TICK_S"] = 0.05
vars(import_module("lockd.run.supervisor"))["CRASH_WAIT_S"] /= 10


def main(folder: str) -> None:
    """Runs `lockd` on the clock in this folder. The Python programs that it starts get the same clock."""
    global _clock_file
    _clock_file = Path(folder, "now")
    os.environ["PYTHONPATH"] = os.pathsep.join([folder, os.environ["PYTHONPATH"]])
    import_module("lockd.cli").main()
