"""Isolates the tests from the user's lockd settings and from ignored signals, such as those of nohup.

In CI (CI=true), a skipped test fails the run unless allowed_skips.txt names it.
"""

import gc
import logging
import os
import signal
import sys
import tempfile
import zlib
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from lockd_client._config import settings as client_settings
from tests.compatibility.released import NoHistory, unpack_code
from tests.support import client_time, forking, leftover_clients, once, tiers
from tests.support.event_loops import GrpcTolerantLoop

pytest_plugins = ["tests.support.isolation"]

# Hypothesis's time limits would only measure the computer and its load.
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("quick", settings.get_profile("untimed"), max_examples=20)  # `make test`, except in CI
settings.register_profile("deep", settings.get_profile("untimed"), max_examples=2_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "untimed"))

signal.signal(signal.SIGINT, signal.default_int_handler)
for number in (signal.SIGHUP, signal.SIGTERM, signal.SIGQUIT, signal.SIGCHLD):
    signal.signal(number, signal.SIG_DFL)

LONGEST = (
    "bench/test_bench_runs",
    "cli/run/",
    "client/adapters/test_distributed_lock_contract",
    "client/frameworks/",
    "client/renewal/",
    "client/test_greenlets",
    "client/test_interrupts",
    "client/test_locks",
    "client/test_silence",
    "compatibility/",
    "cron/test_scheduler",
    "docs/runbooks/",
    "docs/tutorial/",
    "gateway/console/",
    "integration/",
    "packaging/clients/",
    "suites/",
    "workflows/",
)
"""The slowest files. They start early, because one process runs a whole file and the others would have to wait."""

ALLOWED = Path(__file__).with_name("allowed_skips.txt")


def allowed_skips() -> set[str]:
    """Returns the IDs of the tests that may be skipped, with or without their parameters."""
    lines = (line.strip() for line in ALLOWED.read_text().splitlines())
    return {line.split("|")[0].strip() for line in lines if line and not line.startswith("#")}


class SkipGuard:
    def __init__(self) -> None:
        self.allowed = allowed_skips()
        self.refused: list[str] = []

    def check(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        skipped = report.skipped and not hasattr(report, "wasxfail")
        if skipped and not {report.nodeid, report.nodeid.split("[")[0]} & self.allowed:
            self.refused.append(report.nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.check(report)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self.check(report)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self.refused and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for nodeid in self.refused:
            terminalreporter.write_line(f"skipped, and not in {ALLOWED.name}: {nodeid}", red=True)


def clear_user_settings() -> None:
    """Keeps the tests away from this machine's client.toml files and cluster.

    A test that gives a subprocess an environment of its own must set LOCKD_CONFIG there too.
    """
    for name in ("ENDPOINTS", "TOKEN", "TOKEN_FILE", "CACERT", "CERT", "KEY", "INSECURE"):
        os.environ.pop(f"LOCKD_{name}", None)
    os.environ["LOCKD_CONFIG"] = os.devnull
    client_settings.SYSTEM_FILE = Path(os.devnull, "client.toml")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mixes the files in a fixed order, so that tests that mostly wait run beside tests that compute."""

    def rank(item: pytest.Item) -> tuple[bool, int]:
        path = item.nodeid.removeprefix("tests/").partition("::")[0]
        return not path.startswith(LONGEST), zlib.crc32(path.encode())

    items.sort(key=rank)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keeps the garbage collector from visiting all imported modules and thousands of tests again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


def pytest_configure(config: pytest.Config) -> None:
    clear_user_settings()
    once.common_folder()  # It must exist before the first fork, so that all test files get the same one.
    if sys.platform == "linux":
        servers = ExitStack()
        servers.enter_context(forking.enabled())
        config.add_cleanup(servers.close)
    config.pluginmanager.register(leftover_clients, "leftover-clients")
    config.pluginmanager.register(client_time, "client-time")
    config.pluginmanager.register(tiers, "tiers")
    if "true" in (os.environ.get("CI"), os.environ.get("NIGHTLY")):
        config.pluginmanager.register(SkipGuard(), "skip-guard")


@pytest.fixture(scope="session", autouse=True)
def own_state_folder() -> None:
    """Gives each file a place for the cluster IDs that commands store. Another file's nodes may get the same ports."""
    os.environ["XDG_STATE_HOME"] = tempfile.mkdtemp(prefix="state-", dir=once.common_folder())


@pytest.fixture(scope="session", autouse=True)
def collected_garbage() -> Iterator[None]:
    """Finds the unclosed sockets and other causes of warnings that a file's tests have left in reference cycles."""
    yield
    gc.collect()


@pytest.fixture(autouse=True)
def restored_logging() -> Iterator[None]:
    """Undoes a test's logging setup, such as that of `lockd serve`, which would reach its file's later tests."""
    root, audit = logging.getLogger(), logging.getLogger("lockd.audit")
    handlers, levels = root.handlers[:], {logger: logger.level for logger in (root, audit)}
    yield
    root.handlers[:] = handlers
    for logger, level in levels.items():
        if logger.level != level:
            logger.setLevel(level)
    logging.captureWarnings(False)


@pytest.fixture(autouse=True)
def restored_structlog() -> Iterator[None]:
    """Undoes a test's configuration of structlog, without importing it for the tests that do not use it.

    Even `structlog.testing.capture_logs()` leaves structlog configured, so that the file's later nodes would log to
    stdout.
    """
    structlog = sys.modules.get("structlog")
    config = structlog.get_config() if structlog and structlog.is_configured() else None
    yield
    if structlog := sys.modules.get("structlog"):
        structlog.reset_defaults()
        if config:
            structlog.configure(**config)


@pytest.fixture(scope="session")
def code_of() -> Callable[[str], Path]:
    """Returns a function that unpacks a release's code by its commit. It skips the test if git lacks that commit."""

    def code(commit: str) -> Path:
        try:
            return once.made_once(f"released-{commit}", lambda folder: unpack_code(commit, folder))
        except NoHistory as error:
            pytest.skip(str(error))

    return code


@pytest.fixture
def anyio_backend() -> tuple[str, dict[str, Any]]:
    """Runs the `async def` tests on asyncio alone."""
    return "asyncio", {"loop_factory": GrpcTolerantLoop}
