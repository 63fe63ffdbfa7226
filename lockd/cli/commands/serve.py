"""Implements `lockd serve`, which loads the configuration and runs a node."""

import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click

from lockd.cli import exits
from lockd.cli.options import (
    log_options,
    node_options,
)
from lockd.cli.termination import exit_at_once
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd.config import Config, Flags
    from lockd.logs.setup import Format, Level

DNS_WAIT_S = 120.0
"""How long a starting node waits for its host name to resolve. Then it exits with a code that allows a restart."""

DNS_RETRY_S = 1.0


@contextmanager
def _start_up_signals() -> Iterator[None]:
    """Makes SIGTERM a clean exit, and keeps a SIGHUP pending, until the daemon installs its handlers."""
    on_term = signal.signal(signal.SIGTERM, exit_at_once(0))
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, on_term)
        on_hangup = signal.signal(signal.SIGHUP, signal.SIG_IGN)  # A pending one must not replace the exit code.
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        signal.signal(signal.SIGHUP, on_hangup)


@click.command("serve")
@node_options
@click.option("--listen", metavar="HOST:PORT", help="gRPC address for clients. Default: from the cluster file.")
@click.option("--peer-listen", metavar="HOST:PORT", help="Address for the other nodes. Default: from the cluster file.")
@click.option(
    "--http",
    metavar="HOST:PORT",
    help="HTTP address for the console, the REST API and metrics, or `off`. Default: from the cluster file.",
)
@click.option(
    "--persistence",
    type=click.Choice(["leveldb", "memory"]),
    default="leveldb",
    help="Storage backend. With memory, the node loses its state when it stops. Default: leveldb.",
)
@click.option("--insecure", is_flag=True, help="Allow listening beyond loopback without TLS or without authentication.")
@log_options
@_start_up_signals()
def serve_command(log_level: Level, log_format: Format, **options: Any) -> None:
    """Run a node.

    Without options, this runs a single durable node on 127.0.0.1:2080, which keeps its state in your user's data
    directory.

    SIGTERM and Ctrl-C stop the node after it has transferred leadership and finished the calls in progress. SIGHUP
    reloads cluster.yml: it applies changes to access tokens, certificates, peer secrets, the other nodes, priorities,
    slow_leader_steps_aside, http_origins and the redis section. Any other change needs a restart, and is logged. That
    includes turning tls or auth on or off.

    To try an upgrade and still be able to roll it back, set LOCKD_MAX_MACHINE_VERSION to the machine version of the old
    release.
    """
    import structlog

    from lockd.config import ConfigError, Flags
    from lockd.config.load import load_again
    from lockd.logs.setup import configure_logging

    configure_logging(log_level, log_format)
    flags = Flags(**options)
    try:
        config = _load_when_names_resolve(flags)
    except ConfigError as error:
        exits.fail(escaped(str(error)), exits.CONFIG)
    for warning in config.warnings:
        structlog.get_logger("lockd").warning(warning)
    # gRPC's C core logs a line for each malformed header that anyone sends. It reads this variable on import.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    from lockd.daemon.node import serve

    sys.exit(serve(config, lambda: load_again(flags, config)))


def _load_when_names_resolve(flags: Flags) -> Config:
    """Loads the configuration, and waits for DNS if necessary: a host may boot before its name server does."""
    import structlog

    from lockd.config.hosts import UnresolvedHost
    from lockd.config.load import load_to_serve
    from lockd.logs.rate_limit import RateLimitedLog

    complaints = RateLimitedLog(structlog.get_logger("lockd"))
    deadline = time.monotonic() + DNS_WAIT_S
    while True:
        try:
            return load_to_serve(flags)
        except UnresolvedHost as error:
            if time.monotonic() >= deadline:
                exits.fail(f"{escaped(str(error))}; gave up after {DNS_WAIT_S:.0f} s", exits.UNAVAILABLE)
            complaints.warning("waiting for this node's host name to resolve", reason=str(error))
        time.sleep(DNS_RETRY_S)
