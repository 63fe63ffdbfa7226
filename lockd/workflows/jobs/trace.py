"""Records when each step of a job ran, and which locks the job is waiting for.

The trace is stored under one key of the job's `memory` column. It is only displayed, so an unreadable trace is
treated as empty.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

import msgspec

KEY = "engine.trace"


class StepTime(NamedTuple):
    """Gives the Unix times in milliseconds at which a step first started and finished, or 0 if it has not."""

    began_ms: int = 0
    ended_ms: int = 0


class Trace(msgspec.Struct, frozen=True):
    """Contains the times of the steps that have started, and the locks of the job's latest wait."""

    steps: dict[str, StepTime] = {}
    locks: tuple[str, ...] = ()

    def begin(self, step: str, now_ms: int) -> Trace:
        """Records the start of a step. A step that resumes after a crash keeps its first start."""
        return Trace({step: StepTime(now_ms)} | self.steps, self.locks)

    def end(self, step: str, now_ms: int) -> Trace:
        return Trace(self.steps | {step: StepTime(self.steps[step].began_ms, now_ms)})

    def only(self, steps: Collection[str]) -> Trace:
        """Forgets the times of all other steps, which a retry will run again."""
        return Trace({name: time for name, time in self.steps.items() if name in steps})


def split(stored: Mapping[str, Any]) -> tuple[dict[str, Any], Trace]:
    """Separates the value of a `memory` column into what the steps remembered and the trace."""
    memory = dict(stored)
    try:
        return memory, msgspec.convert(memory.pop(KEY, {}), Trace)
    except msgspec.ValidationError:
        return memory, Trace()


def join(memory: Mapping[str, Any], trace: Trace) -> dict[str, Any]:
    """Returns the value of a `memory` column."""
    return {**memory, KEY: msgspec.to_builtins(trace)}
