"""Describes the handover and event services, and the options for connecting to them."""

from dataclasses import dataclass
from pathlib import Path

import click

from lockd.cli.connect import TIMEOUT_S
from lockd.cli.options import SECURITY_OPTIONS, ConnectionOption, Decorator, grouped, timeout_option


@dataclass(frozen=True, slots=True)
class Service:
    """Describes a workflow service: its command, default port, address variable and gRPC service name."""

    name: str
    port: int
    variable: str
    protocol: str

    @property
    def default(self) -> str:
        return f"127.0.0.1:{self.port}"


HANDOVER = Service("handover", 2180, "LOCKD_HANDOVER", "lockd.handover.v1.HandoverService")
EVENT = Service("event", 2190, "LOCKD_EVENT", "lockd.event.v1.EventService")


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """Contains the connection options for a workflow service that were given on the command line."""

    service: Service
    address: str | None = None
    cacert: Path | None = None
    token_file: Path | None = None
    insecure: bool = False
    timeout: float = TIMEOUT_S


address_option = click.option(
    "--service",
    "address",
    cls=ConnectionOption,
    metavar="HOST:PORT",
    help=f"Address of the service, instead of --endpoint. Default: {HANDOVER.default} for handover, and "
    f"{EVENT.default} for event. [env: {HANDOVER.variable}, {EVENT.variable}]",
)


def service_options(service: Service, timeout: float = TIMEOUT_S) -> Decorator:
    """Adds the options for connecting to a workflow service. The command receives them as its argument `access`."""
    return grouped("access", Access, (timeout_option(timeout), address_option, *SECURITY_OPTIONS), service=service)
