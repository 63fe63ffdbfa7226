"""Points the clients that an application shares at the test's server, and back at their own cluster afterwards.

Lock objects and decorators that were created at import refer to their client's transport, so the transport itself is
reset. That would lose any lock that the client holds on its own cluster, such as one that guards the whole test run.
Such a client gets a second transport for the duration of the test instead.
"""

import logging
import os
import sys
import traceback
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

from lockd_client import AsyncLockdClient, InvalidArgument, LockdClient, now
from lockd_client._api import registry
from lockd_client._api.copies import portable_arguments
from lockd_client._config.settings import ClientArguments, Settings, resolve
from lockd_client._rpc.credentials import Credentials
from lockd_client._transport import Transport

Client = LockdClient | AsyncLockdClient

LINGER_S = 1.0
"""A client gets this many real seconds to send its pending releases to its own cluster."""

DJANGO = "lockd_client.django.clients"
SHARING_MODULES = ("lockd_client.celery.clients", "lockd_client._api.copies")
"""Like DJANGO, these modules create a client on first use and keep it for the life of the process."""

_CONNECTION = ("_transport", "_sessions", "_issued", "_endpoints", "_credentials", "_arguments")
"""The attributes that tie a client to a cluster."""

_log = logging.getLogger("lockd.testing")


class Capture:
    """Captures the shared clients for one run of a server. `is_ours` tells whether an endpoint leads to that server."""

    def __init__(self, is_ours: Callable[[str], bool]) -> None:
        self._is_ours = is_ours
        self._undo = ExitStack()
        self._modules = set(sys.modules)
        self._django_endpoints = _django_endpoints()

    def start(self, endpoint: str) -> None:
        """Captures all open clients, and from now on each new one that is shared."""
        self._settings = Settings(endpoints=(endpoint,))
        self._undo.callback(self._disconnect_others)
        for client in _open_clients():
            if _is_in_use(client):
                self._lend_transport(client)
            else:
                self._capture(client)
        registry.redirect = self._settings_for

    def stop(self) -> None:
        """Gives the clients their own settings back. The environment and the clock must have been restored."""
        registry.redirect = None
        self._undo.close()

    def _capture(self, client: Client) -> None:
        transport = _move_off_loop(client)
        client._sessions.close()
        transport.linger(LINGER_S)
        credentials, arguments = client._credentials, client._arguments
        with client._transport.locked_engine() as engine:
            clusters = engine.clusters
            tokens = [token for token, time in client._issued._times.items() if time >= engine._replaced_at]

        def restore() -> None:
            _reset(client, credentials, arguments)
            with client._transport.locked_engine() as engine:
                engine.survey.clusters = clusters
            client._issued._times.update(dict.fromkeys(tokens, now()))  # The tokens from try_lock() count again.

        self._undo.callback(restore)
        _configure(client, ClientArguments(), self._settings)
        client._issued._times.clear()  # The test's server will issue the same numbers.

    def _lend_transport(self, client: Client) -> None:
        _log.warning(
            "A client is in use on %s. Its existing lock objects stay there, and only new ones use the test's server.",
            ", ".join(client.endpoints),
        )
        kind = LockdClient if isinstance(client, LockdClient) else AsyncLockdClient
        lender = kind(endpoints=self._settings.endpoints, timeout=client._timeout)
        self._undo.callback(_configure, lender, ClientArguments(), self._settings)
        for each in _copies(client):
            for name in _CONNECTION:
                self._undo.callback(setattr, each, name, getattr(each, name))
                setattr(each, name, getattr(lender, name))

    def _settings_for(self, client: Client, given: ClientArguments, settings: Settings) -> Settings:
        """Returns the settings for a client that is created during the test."""
        if not self._caller_shares_client():
            return settings
        self._undo.callback(_use_own_settings, client, given)
        return Settings(endpoints=settings.endpoints) if all(map(self._is_ours, settings.endpoints)) else self._settings

    def _caller_shares_client(self) -> bool:
        """Returns whether the new client is a framework's, is being unpickled, or is created by an import."""
        stack = traceback.walk_stack(sys._getframe())  # noqa: TID251  # Only the stack shows that an import is running.
        for frame, _ in stack:
            module = frame.f_globals.get("__name__")
            if module == DJANGO:  # A test that overrides the endpoints has chosen them on purpose.
                return self._django_endpoints in (NotImplemented, _django_endpoints())
            is_import = frame.f_code.co_name == "<module>" and module in sys.modules and module not in self._modules
            if is_import or module in SHARING_MODULES:
                return True
        return False

    def _disconnect_others(self) -> None:
        """Ends the locks and calls of the clients that still point at the server, so that the next one can use them."""
        for client in _open_clients():
            if all(map(self._is_ours, client.endpoints)):
                _reset(client, client._credentials, client._arguments)


def _django_endpoints() -> object:
    """Returns the endpoints in Django's settings, or NotImplemented if those have not been loaded."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not settings.configured:
        return NotImplemented
    options = getattr(settings, "LOCKD", None)
    return options.get("ENDPOINTS") if isinstance(options, Mapping) else None


def _open_clients() -> list[Client]:
    """Returns one client for each open transport."""
    by_transport = {client._transport: client for client in registry.clients()}
    return [client for transport, client in by_transport.items() if not transport.engine.is_closed]


def _copies(client: Client) -> list[Client]:
    """Returns the client and the copies that share its transport."""
    return [each for each in registry.clients() if each._transport is client._transport]


def _is_in_use(client: Client) -> bool:
    """Returns whether the client holds a lock, has a session that the application opened, or is making a call."""
    with client._transport.locked_engine() as engine:
        managed = (session.lease for session in client._sessions._sessions.values())
        idle = {lease for lease in managed if lease is not None and len(lease._listeners) <= 1}  # Locks listen too.
        return any(lease not in idle for lease in engine.leases._leases) or any(
            not (each.is_background or each.call.is_scheduled) for each in engine.unfinished
        )


def _move_off_loop(client: Client) -> Transport:
    """Returns the blocking transport that drives the client, and frees its callbacks from its first loop."""
    transport = client._transport
    if isinstance(transport, Transport):
        return transport
    if transport.loop is not None:
        transport.leave_first_loop()
    return transport.blocking


def _use_own_settings(client: Client, given: ClientArguments) -> None:
    """Configures a client as if it had been created after the test."""
    try:
        _configure(client, given, resolve(given, os.environ))
    except InvalidArgument as error:  # For example, its certificates exist only in production.
        _log.info("A shared client works only with a test's server: %s", error)


def _configure(client: Client, given: ClientArguments, settings: Settings) -> None:
    _reset(client, Credentials(settings), portable_arguments(given, settings, client._timeout))


def _reset(client: Client, credentials: Credentials, arguments: dict[str, Any]) -> None:
    """Points an open client at another cluster. Its locks are lost, and its calls raise ClientClosed."""
    if client._transport.engine.is_closed:
        return
    endpoints = arguments["endpoints"]
    client._transport.retarget(endpoints, credentials)
    for each in _copies(client):
        each._endpoints, each._credentials, each._arguments = endpoints, credentials, arguments
