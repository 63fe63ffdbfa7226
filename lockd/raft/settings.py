"""Defines the tunable settings of a replica."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from lockd.machine.constants import VERSION
from lockd.raft.history.retention import Retention
from lockd.raft.renewal_delay import RenewalDelay


@dataclass(frozen=True, slots=True)
class Timing:
    """Holds Raft's timeouts in seconds. They must satisfy 3 * heartbeat < election_min < election_max."""

    election_min: float = 0.4
    election_max: float = 1.0
    heartbeat: float = 0.1


@dataclass(frozen=True, slots=True)
class Settings:
    """Holds the timeouts and limits of a replica."""

    timing: Timing = field(default_factory=Timing)
    renewal_delay: RenewalDelay = field(default_factory=RenewalDelay)
    compact_entries: int = 10_000
    compact_bytes: int = 64 * 1024 * 1024
    checkpoint_gap_s: float = 10.0
    """The shortest time between two comparisons of the replicas' state."""
    history: Retention = field(default_factory=Retention)
    wall: Callable[[], float] = time.time
    """The wall clock. It only labels the history for people, and no decision depends on it."""

    machine_version: int = VERSION
    """The newest state machine version that this node supports."""
