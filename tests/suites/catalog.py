"""Lists the long suites. `make suite` runs one of them, and `make nightly` runs them all."""

from typing import NamedTuple

from tests.suites.faults.plans import PRESETS


class Suite(NamedTuple):
    """A check that takes too long to run at full size for every change."""

    name: str
    purpose: str
    minutes: float
    """Roughly how long it takes on two cores. This is used to divide the suites into parts, and to stop a hung one."""
    commands: tuple[str, ...] = ()
    """The modules that `make suite` runs in turn, each with its arguments."""
    seed_option: str = ""
    """The option that sets the suite's seed. It is empty if the suite always uses the same seeds."""
    setting: str = ""
    """The environment variable, as NAME=VALUE, that makes a suite's tests run at full size."""
    needs: tuple[str, ...] = ()
    """The make targets that install its programs."""
    target: str = "suite"
    """The make target that runs it."""

    @property
    def make_arguments(self) -> list[str]:
        return [self.target] if self.target == self.name else [self.target, f"NAME={self.name}"]


def _preset(name: str, minutes: float) -> Suite:
    return Suite(name, PRESETS[name].purpose, minutes, seed_option="--seed", target="faults")


SIMULATION = "tests.suites.simulation"
PYTEST = "pytest -o timeout=0 -o faulthandler_timeout=0"
DATABASES = "tests/workflows/databases"
FRAMEWORKS = "tests/client/frameworks"
MYSQL = ("mysql57", "mysql8")

SUITES = [
    Suite(
        "simulation",
        "500 simulated clusters stay safe under random faults.",
        25,
        (f"{SIMULATION}.run --seeds 500",),
        "--first",
    ),
    Suite(
        "simulated-damage",
        "500 simulated clusters detect and repair a damaged node.",
        5,
        (f"{SIMULATION}.damage --seeds 350 --nodes 3", f"{SIMULATION}.damage --seeds 150 --nodes 5"),
        "--first",
    ),
    Suite(
        "simulated-slowness",
        "280 simulated clusters keep serving while their disks or links are slow.",
        10,
        (f"{SIMULATION}.slowness --seeds 140 --nodes 3", f"{SIMULATION}.slowness --seeds 140 --nodes 5"),
        "--first",
    ),
    Suite(
        "simulated-operations",
        "500 simulated clusters survive restores, membership changes and lost disks.",
        9,
        (f"{SIMULATION}.sequences --seeds 500",),
        "--first",
    ),
    Suite(
        "mutants",
        "The simulator notices each defence that is disabled.",
        12,
        tuple(
            f"{SIMULATION}.{part} --hunt --seeds 1000" for part in ("run", "members", "damage", "sequences", "slowness")
        ),
    ),
    Suite(
        "linearizability",
        "Calls stay linearizable and holders keep their locks while real nodes fail.",
        24,
        ("tests.suites.linearizability.run",),
        "--first",
    ),
    Suite(
        "planted-bugs",
        "The linearizability check finds each bug that is planted in a real cluster.",
        10,
        ("tests.suites.linearizability.run --plant each --minutes 0",),
        "--first",
    ),
    Suite(
        "slow-cluster",
        "Commands run and jobs keep their locks on slow disks and links, beside etcd.",
        9,
        ("tests.suites.slow_cluster.run",),
    ),
    Suite(
        "upgrade-and-recovery",
        "The manual's upgrade, rollback, repair and restore work while locks are held.",
        8,
        ("tests.suites.upgrade_and_recovery.run",),
    ),
    Suite(
        "runbooks",
        "The runbooks work as printed after the peer secret and the CA were replaced twice.",
        5,
        ("tests.docs.runbooks.run",),
    ),
    Suite(
        "blocked-logs",
        "Nodes whose logs are blocked still fail over, in bounded memory.",
        6,
        ("tests.suites.blocked_logs.run",),
    ),
    Suite(
        "holder-failures",
        "No kind of holder overlaps or reports a false success, however it fails.",
        3,
        ("tests.suites.holder_failures.run",),
        "--seed",
    ),
    Suite(
        "busy-loops",
        "Batch programs that starve other threads keep their locks. Needs an idle machine.",
        8,
        ("tests.suites.busy_loops.run",),
    ),
    Suite(
        "slurm",
        "The batch recipes survive Slurm's cancellations and requeues. Needs root.",
        6,
        ("tests.suites.slurm.run",),
        "--seed",
        needs=("snakemake",),
    ),
    Suite(
        "run-once", "2,000 callers get one build while builders and the leader die.", 2, ("tests.suites.run_once.run",)
    ),
    Suite(
        "cron-year",
        "20 cron jobs run once per period for a simulated year, in three time zones.",
        3,
        (f"{PYTEST} -rP tests/suites/cron_year",),
        setting="WHOLE_YEAR=1",
    ),
    Suite(
        "redis-clients",
        "Redis libraries and applications get the same answers as from Redis.",
        25,
        ("tests.suites.redis_clients.run",),
        "--seed",
    ),
    Suite(
        "grpc-examples",
        "The gRPC examples survive restarted, killed and frozen nodes.",
        3,
        ("pytest tests/examples/test_grpc_examples.py",),
        setting="ALL_NODE_FAULTS=1",
    ),
    Suite(
        "frameworks",
        "The framework guides work under real application servers and process pools.",
        16,
        (
            (
                f"pytest -rP {FRAMEWORKS}/test_web_applications.py {FRAMEWORKS}/test_celery_workers.py "
                f"{FRAMEWORKS}/test_servers_and_pools.py"
            ),
        ),
        setting="FRAMEWORKS_FULL_SIZE=1",
        needs=("process-pools",),
    ),
    Suite("fuzz", "Every port and the storage withstand bad input.", 62, ("tests.suites.fuzz.run",), "--seed"),
    Suite(
        "handover-crashes",
        "Handovers finish once while their processes are killed 100 times.",
        10,
        ("tests.suites.handover_crashes.run",),
        "--seed",
    ),
    Suite(
        "handover-retries",
        "A handover can be retried after a failure or cancellation at each step.",
        10,
        ("pytest tests/workflows/handover/test_trying_again.py",),
        setting="ALL_RETRIES=1",
    ),
    Suite(
        "handover-order",
        "The last handover wins, whatever fails, is retried or restarts.",
        3,
        ("pytest tests/workflows/handover/test_order.py",),
        setting="ORDER_SEEDS=100",
    ),
    Suite(
        "event-order",
        "10,000 events run in order while their processes are killed.",
        40,
        ("tests.suites.event_order.run",),
        "--seed",
    ),
    Suite(
        "corrections",
        "150 corrections at random moments fail only the jobs that their swaps overlap.",
        10,
        ("tests.suites.corrections.run",),
        "--seed",
    ),
    Suite(
        "ehive",
        "Events run in a real eHive pipeline. Needs a checkout in EHIVE_ROOT_DIR.",
        10,
        (f"{PYTEST} -v tests/suites/ehive/scenarios.py",),
    ),
    Suite(
        "database-copies",
        "Random rows and definitions survive copies between MariaDB and MySQL.",
        45,
        ((f"{PYTEST} --jobs=2 -k random {DATABASES}/test_copy_across_servers.py {DATABASES}/test_character_sets.py"),),
        "--hypothesis-seed",
        setting="COPY_EXAMPLES=300",
        needs=MYSQL,
    ),
    Suite(
        "paused-swaps",
        "A job that outlives its lease at any statement of a swap does no harm.",
        10,
        (f"{PYTEST} {DATABASES}/test_leases.py -k any_statement",),
        setting="PAUSE_EVERY=1",
        needs=MYSQL,
    ),
    Suite(
        "sqlite-swaps",
        "SQLite targets survive other programs, kills and power cuts. Needs strace.",
        15,
        (f"{PYTEST} -rP tests/workflows/handover/test_sqlite_in_use.py {DATABASES}/test_sqlite_crashes.py",),
        setting="ALL_SQLITE_SWAPS=1",
    ),
    Suite(
        "blocked-databases",
        "Handovers cope with full disks and blocked tables. Needs `unshare -rm`.",
        25,
        ("pytest -rP tests/workflows/handover/test_stalls.py",),
        setting="ALL_STALLS=1",
        needs=MYSQL,
    ),
    Suite(
        "debian-packages",
        "The packages install, upgrade and purge on emulated machines. Needs root.",
        80,
        ("tests.suites.debian.packages",),
        needs=("deb",),
    ),
    Suite(
        "debian-chroot",
        "The package upgrades a release's, and its Python uses the system's time zones and CAs. Needs root.",
        5,
        ("tests.suites.debian.chroot",),
        needs=("deb",),
    ),
    Suite(
        "debian-cron",
        "The documented crontabs work with the packages, in a chroot. Needs root.",
        5,
        ("tests.suites.debian.cron",),
        needs=("deb",),
    ),
    Suite("benchmarks", "Every benchmark still runs, at a tiny size.", 5, ("pytest -n 4 --dist loadfile tests/bench",)),
    _preset("everything", 22),
    _preset("operations", 11),
    _preset("partitions", 5),
    _preset("partitions-of-five", 5),
    _preset("crashes", 1),
    _preset("failovers", 11),
    _preset("queue-order", 2),
    _preset("lost-locks", 6),
    _preset("crontabs", 7),
    Suite("integration", "Real nodes keep their locks through crashes, pauses and restarts.", 3, target="integration"),
    Suite("floor", "The tests pass with the oldest Python and dependencies.", 20, target="floor"),
    Suite("newest", "The tests pass with the newest Python and dependencies.", 7, target="newest"),
]
