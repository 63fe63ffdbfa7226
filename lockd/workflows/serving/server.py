"""Serves a workflow service over gRPC and HTTP, using the same listeners and limits as a lockd node."""

import asyncio
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import structlog
from google.protobuf.descriptor import ServiceDescriptor
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from lockd.fd_limit import connection_limits
from lockd.pki.files import EXPIRES_SOON, FileWatcher
from lockd.pki.validity import validity
from lockd.serving.grpc.callers import Callers as GrpcCallers
from lockd.serving.grpc.rpc import FrontEnd
from lockd.serving.grpc.sockets import count_connections
from lockd.serving.grpc.tls import ServerTls
from lockd.serving.http import console, monitoring
from lockd.serving.http.app_factory import api_routes, create_app
from lockd.serving.http.calls import HttpContext
from lockd.serving.http.listener import HttpListener
from lockd.serving.http.openapi import routes as openapi_routes
from lockd.serving.http.openapi.document import Api
from lockd.serving.http.routes import DIAGNOSIS
from lockd.serving.limits.send_buffers import SendBuffers
from lockd.serving.limits.shared import SharedLimits
from lockd.serving.listeners import Listeners
from lockd.serving.metrics.capacity import Capacity, Usage
from lockd.serving.refusals import Refusals
from lockd.workflows.serving.callers import Callers
from lockd.workflows.serving.diagnosis import Diagnosis
from lockd.workflows.serving.health import ServiceHealth
from lockd.workflows.serving.listen_settings import ListenSettings
from lockd.workflows.settings import BadSetting, LockdSettings

log = structlog.get_logger("lockd.workflows")

MESSAGE_BYTES = 4 * 1024 * 1024
UNSENT_BYTES = 32 * 1024 * 1024
CONNECTIONS_MAX = 2000
RESERVED_DESCRIPTORS = 512  # for the jobs: their databases, files and subprocesses
WATCHERS_MAX = 1000
DRAIN_S = 2.0
POLL_S = 1.0
DAY_S = 24 * 3600


@dataclass(frozen=True, slots=True)
class ServiceDefinition:
    """Describes the API and web pages that one service offers.

    `implementation` has a method for each call. `routes` adds those of Ensembl's REST API, and may replace generated
    ones.
    """

    api: Api
    implementation: object
    routes: Callable[[HttpContext], list[BaseRoute]]
    console: console.Console


class Server:
    """The gRPC and HTTP servers of a service. `grpc_port` and `http_port` are valid once start() has returned."""

    def __init__(
        self,
        definition: ServiceDefinition,
        listen: ListenSettings,
        callers: Callers,
        health: ServiceHealth,
        lockd: LockdSettings,
    ) -> None:
        """Builds both servers without opening their ports. Raises BadSetting if the TLS files are unusable."""
        self._listen, self._callers, self._health = listen, callers, health
        (service,) = definition.api.protocol.services_by_name.values()
        services: dict[ServiceDescriptor, tuple[object, ...]] = {service: (definition.implementation,)}
        refusals, shared_limits = Refusals(), SharedLimits(SendBuffers(UNSENT_BYTES))
        http = HttpContext(services, callers, refusals, shared_limits, MESSAGE_BYTES, health.calls, health)
        self._diagnosis = Diagnosis(http, lockd)
        routes = [
            *definition.routes(http),
            *api_routes(definition.api.routes, http),
            Route(DIAGNOSIS.path, self._diagnosis, methods=[DIAGNOSIS.verb]),
            *console.routes(definition.console),
            *openapi_routes.routes(definition.api),
            *monitoring.routes(http),
        ]
        hosts = {socket.gethostname(), listen.grpc[0], listen.http[0]}
        web = create_app(
            routes, hosts, listen.origins, requires_tokens=callers.requires_tokens, origins_in="http_origins"
        )
        material = listen.material()
        tls = ServerTls(*material, requires_client_certs=False) if material else None
        if material:
            _, health.certificate_expires = validity(material.cert)
        health.public_url = listen.public_url
        self._remind_at = 0.0
        self._files = FileWatcher(listen.tls or ())
        self._files.changed()
        limits = connection_limits(CONNECTIONS_MAX, serves_http=True, reserve=RESERVED_DESCRIPTORS)
        listener = HttpListener(_CollapseSlashes(web), listen.http, material, connections_max=limits.http)
        front_end = FrontEnd(GrpcCallers(callers), refusals, lambda: "", MESSAGE_BYTES, shared_limits, health.calls)
        self._listeners = Listeners(
            services, front_end, listener, tls, connections_max=limits.grpc, watchers_max=WATCHERS_MAX
        )
        self._limits, self._capacity = limits, Capacity("this service")
        self._watch: asyncio.Future[None] | None = None

    @property
    def grpc_port(self) -> int:
        return self._listeners.grpc_port

    @property
    def http_port(self) -> int:
        return self._listeners.http.port

    async def start(self) -> None:
        """Opens both ports and starts serving. Raises CannotListen if one of them cannot be opened."""
        await self._health.refresh()
        await self._listeners.start(*self._listen.grpc)
        self._health.own_console = self._listen.console_url(self.http_port)
        self._callers.start()
        self._watch = asyncio.ensure_future(self._monitor())

    async def stop(self) -> None:
        """Stops accepting calls, and gives those in flight DRAIN_S seconds to finish."""
        self._health.is_stopping = True
        self._listeners.health.set_status(serving=False)
        if self._watch:
            self._watch.cancel()
            with suppress(asyncio.CancelledError):
                await self._watch
        await self._listeners.stop(DRAIN_S)
        await self._callers.close()
        await self._diagnosis.close()

    async def _monitor(self) -> None:
        """Keeps the gRPC health status up to date, and reloads the TLS files when they change."""
        health = asyncio.ensure_future(self._health.watch())
        try:
            while not health.done():
                self._listeners.health.set_status(serving=not any(self._health.ready().values()))
                if self._files.changed():
                    self._reload_certificate()
                self._warn_of_expiry()
                self._warn_of_full_ports()
                await asyncio.sleep(POLL_S)
            health.result()
        finally:
            health.cancel()

    def _warn_of_expiry(self) -> None:
        """Logs a daily warning while the certificate is about to expire or has expired."""
        now = time.time()
        left = self._health.certificate_expires - now
        if left < EXPIRES_SOON.total_seconds() and now >= self._remind_at:
            self._remind_at = now + DAY_S
            problem = "is due for renewal" if left > 0 else "has expired"
            log.warning(f"the certificate {problem}: replace tls_cert and tls_key", days_left=int(left / DAY_S))

    def _warn_of_full_ports(self) -> None:
        """Logs an hourly warning while a port is near its limit on connections."""
        advice = "Close the clients that are not needed."
        if self._limits.grpc < CONNECTIONS_MAX:
            advice = "Raise the limit on open files (ulimit -n, or LimitNOFILE= in systemd), and restart the service."
        http_open, http_busy = self._listeners.http.count_connections()
        usages = (
            Usage("grpc_connections", count_connections(self.grpc_port, http_open), self._limits.grpc, advice),
            Usage("http_connections", http_busy, self._limits.http, advice),
        )
        self._capacity.update(usages, time.monotonic())

    def _reload_certificate(self) -> None:
        """Reloads the certificate and key for new connections, unless the files are unusable."""
        try:
            material = self._listen.material()
        except BadSetting as error:  # for example, only one of the two files has been replaced so far
            log.warning("cannot reload the certificate; keeping the current one", reason=str(error))
            return
        if material:
            self._listeners.renew(material)
            _, self._health.certificate_expires = validity(material.cert)
            log.info("certificate renewed")


class _CollapseSlashes:
    """ASGI middleware that collapses leading slashes, because some of Ensembl's clients send paths like //jobs."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and scope["path"].startswith("//"):
            raw = b"/" + scope["raw_path"].lstrip(b"/")
            scope = {**scope, "path": "/" + scope["path"].lstrip("/"), "raw_path": raw}
        await self._app(scope, receive, send)
