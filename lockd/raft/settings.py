"""Defines the tunable settings of a replica."""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from lockd.machine.constants import VERSION
from lockd.raft.renewal_delay import RenewalDelay


@dataclass(frozen=True, slots=True)
class Timing:
    """Contains Raft's timeouts in seconds. They must satisfy 3 * heartbeat < election_min < election_max."""

    election_min: float = 0.4
    election_max: float = 1.0
    heartbeat: float = 0.1


@dataclass(frozen=True, slots=True)
class Preferences:
    """Contains the settings that decide which node should lead. They can change while the node runs."""

    priorities: Mapping[int, int] = field(default_factory=dict)
    """The priority of each node in this node's cluster.yml. A node announces its own, and only displays the others."""
    steps_aside: bool = True
    """Whether this node gives up leadership while its disk is slow."""


@dataclass(frozen=True, slots=True)
class Settings:
    """Contains the timeouts and limits of a replica."""

    timing: Timing = field(default_factory=Timing)
    renewal_delay: RenewalDelay = field(default_factory=RenewalDelay)
    preferences: Preferences = field(default_factory=Preferences)
    cpu_clock: Callable[[], float] = float
    """Returns the seconds spent on or waiting for a CPU, which do not count towards a sync time. By default, 0."""
    compact_entries: int = 10_000
    compact_bytes: int = 64 * 1024 * 1024
    checkpoint_gap_s: float = 10.0
    """The shortest time between two comparisons of the replicas' state."""
    wall: Callable[[], float] = time.time
    """The wall clock. It only labels the history for people, and no decision depends on it."""

    machine_version: int = VERSION
    """The newest state machine version that this node supports."""
    max_machine_version: int = 0
    """The newest state machine version that the operator allows, or 0 for no limit."""
