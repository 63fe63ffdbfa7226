"""Starts and stops the gRPC and HTTP servers of a process. Nodes and the workflow services share this code."""

import asyncio
from dataclasses import replace

from lockd.config import address
from lockd.serving.grpc.callers import Callers
from lockd.serving.grpc.health_and_reflection import HEALTH, REFLECTION, Health, Reflection
from lockd.serving.grpc.listener import CONNECTIONS, ServerOptions, server
from lockd.serving.grpc.rpc import FrontEnd, generic_handler
from lockd.serving.grpc.tls import ServerTls
from lockd.serving.http.calls import ServiceTable
from lockd.serving.http.listener import HttpListener, Pem


class CannotListen(Exception):
    """A port is already in use, or its address does not belong to this machine."""


class Listeners:
    """Runs a gRPC server for the given services together with an HTTP listener.

    The gRPC server also offers the standard health and reflection services, which require no authentication.
    """

    def __init__(
        self,
        services: ServiceTable,
        front_end: FrontEnd,
        http: HttpListener,
        tls: ServerTls | None,
        *,
        connections_max: int,
        watchers_max: int,
        options: ServerOptions = CONNECTIONS,
    ) -> None:
        self.http, self._tls = http, tls
        self.grpc_port = 0
        """The port of the gRPC server, or 0 until it has started."""
        names = tuple(service.full_name for service in services)
        self.health = Health(names, watchers_max)
        reflection = Reflection((*names, HEALTH.full_name, REFLECTION.full_name), watchers_max)
        anonymous = replace(front_end, callers=Callers(None))
        self.grpc = server(front_end.message_bytes, connections_max, options)
        self.grpc.add_generic_rpc_handlers(
            (
                *(generic_handler(service, parts, front_end) for service, parts in services.items()),
                generic_handler(HEALTH, (self.health,), anonymous),
                generic_handler(REFLECTION, (reflection,), anonymous),
            )
        )

    async def start(self, host: str, port: int) -> None:
        """Serves gRPC at this address, and HTTP at its own. Raises CannotListen, and then neither is running."""
        target = address(host, port)
        try:
            if self._tls:
                self.grpc_port = self.grpc.add_secure_port(target, self._tls.credentials)
            else:
                self.grpc_port = self.grpc.add_insecure_port(target)
        except RuntimeError:
            self.grpc_port = 0
        if not self.grpc_port:
            reason = "the port is already in use, or the address does not belong to this machine"
            raise CannotListen(f"cannot listen for clients on {target}: {reason}")
        await self.grpc.start()
        try:
            self.http.open()
        except OSError as error:
            await self.grpc.stop(grace=None)
            target = address(*self.http.address) if self.http.address else ""
            raise CannotListen(f"cannot listen for HTTP on {target}: {error.strerror or error}") from error

    def renew(self, material: Pem) -> None:
        """Makes both servers use these certificates for new connections."""
        assert self._tls is not None
        self._tls.renew(material.cert, material.key, material.ca)
        self.http.renew(material)

    async def stop(self, grace: float | None) -> None:
        """Stops both servers. gRPC calls in flight get `grace` seconds to finish, and None cancels them at once."""
        await asyncio.gather(self.http.close(), self.grpc.stop(grace=grace))
