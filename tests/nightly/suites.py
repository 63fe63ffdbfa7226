"""Lists the long suites that `make nightly` runs."""

from typing import NamedTuple


class Suite(NamedTuple):
    """A make target that runs a long suite at full size."""

    target: str
    minutes: float
    """Roughly how long it takes on two cores. This is used to divide the suites into parts, and to stop a hung one."""
    seed_option: str = ""
    """The option that sets the suite's seed. It is empty if the suite always uses the same seeds."""


HYPOTHESIS = "--hypothesis-seed"

SUITES = [
    Suite("simulate", 25, "--first"),
    Suite("simulate-damage", 5, "--first"),
    Suite("simulate-sequences", 5, "--first"),
    Suite("mutants", 12),
    Suite("integration", 3),
    Suite("faults", 22, "--seed"),
    Suite("trial", 11, "--seed"),
    Suite("partitions", 10, "--seed"),
    Suite("failovers", 11, "--seed"),
    Suite("queues", 2, "--seed"),
    Suite("losses", 6, "--seed"),
    Suite("drill", 4),
    Suite("blocked-logs", 6),
    Suite("holders", 3, "--seed"),
    Suite("slurm", 6, "--seed"),
    Suite("one-build", 2),
    Suite("schedules", 3),
    Suite("crontabs", 7, "--seed"),
    Suite("redis-clients", 20, "--seed"),
    Suite("grpc-examples", 3),
    Suite("frameworks", 16),
    Suite("fuzz", 52, "--seed"),
    Suite("kills", 10, "--seed"),
    Suite("backlog", 40, "--seed"),
    Suite("copies", 45, HYPOTHESIS),
    Suite("pauses", 10),
    Suite("retries", 10),
    Suite("stalls", 25),
    Suite("test-bench", 5),
    Suite("floor", 20),
    Suite("newest", 7),
]
