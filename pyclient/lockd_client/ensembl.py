"""Provides a drop-in replacement for the ResourceLocker of Ensembl's production services, backed by lockd.

    from lockd_client.ensembl import LockException, ResourceLocker

    locker = ResourceLocker("lockd://db1:2080,db2:2080,db3:2080")
    lock = locker.lock("ProteinFeaturePipeline", "mysql://server:3306/mydb", "write")
    locker.unlock(lock)

A resource lock has no TTL, and is held until someone unlocks it by its id, which is its fencing token. Clients are the
owners of holds and resources are lock names, and both have ids in the cluster's registry. docs/workflows/ensembl.md
lists the differences from the original library.
"""

import os
from types import TracebackType
from typing import Any, Self, overload
from urllib.parse import parse_qsl

from lockd_client._ensembl import resources
from lockd_client._ensembl.resources import CREATED as CREATED
from lockd_client._ensembl.resources import Client as Client
from lockd_client._ensembl.resources import LockException as LockException
from lockd_client._ensembl.resources import Resource as Resource
from lockd_client._ensembl.resources import ResourceLock as ResourceLock
from lockd_client._rpc import calls, registry
from lockd_client._rpc.calls import Flow
from lockd_client._rpc.registry import Entry, Kind
from lockd_client.client import LockdClient
from lockd_client.clock import now

ENVIRONMENT = "LOCK_URI"
SCHEME = "lockd"

_PATHS = ("token_file", "cacert", "cert", "key")
_DATABASES = frozenset(
    {"cockroachdb", "firebird", "mariadb", "mssql", "mysql", "oracle", "postgres", "postgresql", "sqlite", "sybase"}
)


for _known in (Client, LockException, Resource, ResourceLock):
    _known.__module__ = __name__  # so that tracebacks and pickles use the public module


class ResourceLocker:
    """Takes advisory locks on resources. A resource can have many 'read' locks, or one 'write' lock.

    Locking never waits, and locks never expire. A client conflicts with its own locks too, except that it may hold
    several read locks, each with its own id. Anyone who has the id can unlock, but a cluster with authentication
    requires the identity that took the lock.

    The object is thread-safe, and a forked child can keep using it. Close it, or use it as a context manager. Any
    method can raise a LockdError, such as Unavailable, OutcomeUnknown or PermissionDenied.
    """

    def __init__(self, url: str | None = None, timeout: float | None = None) -> None:
        """Create a locker for the cluster at `url`.

        Args:
            url: `lockd://host:port`, with several hosts separated by commas. The scheme is optional. The query may set
                the paths `token_file`, `cacert`, `cert` and `key`, and `timeout`, the seconds that a call may take. The
                default is the environment variable LOCK_URI. Omitted hosts and options have the same defaults as in
                LockdClient.
            timeout: Ignored. The original library used it to recycle database connections.

        Raises:
            ValueError: The URL is invalid.
        """
        self.url = url or os.environ.get(ENVIRONMENT, "")
        self._client = LockdClient(**options_of(self.url, "url" if url else ENVIRONMENT))

    def lock(self, client_name: str, resource_uri: str, lock_type: str) -> ResourceLock:
        """Lock a resource without waiting. The client and the resource are registered if necessary.

        Args:
            client_name: The holder's name, 1 to 64 characters without control characters.
            resource_uri: The resource, 1 to 512 bytes of UTF-8 without control characters. Every method removes a
                URI's password, because others can read the names of locks.
            lock_type: 'read' or 'write'.

        Raises:
            LockException: A conflicting lock is held or waited for. The message says by whom.
            ValueError: An argument is invalid.
        """
        return self._run(resources.acquire_lock(client_name, resource_uri, lock_type, self._roll_back))

    def unlock(self, lock: ResourceLock | int) -> None:
        """Release a lock, given as an object or by its id.

        Raises ValueError if the lock does not exist. Raises LockException if another authenticated identity took it,
        or if it is a tree lock, such as a freeze, which `get_locks()` lists for every resource beneath it.
        """
        self._run(
            resources.release_lock(lock.resource_lock_id if isinstance(lock, ResourceLock) else _number("lock", lock))
        )

    def get_lock(self, lock_id: int) -> ResourceLock | None:
        """Return the lock with this id, or None. For a hold on several resources, it returns the first."""
        return self._run(resources.lock_of(_number("lock_id", lock_id)))

    def get_locks(
        self, *, client_name: str | None = None, resource_uri: str | None = None, lock_type: str | None = None
    ) -> list[ResourceLock]:
        """Return the locks that match all the given filters, sorted by id.

        This includes locks that were taken through other APIs. At most 1000 are returned for `resource_uri`. The locks
        are read in pages, so the result is not one consistent snapshot.
        """
        return self._run(resources.locks_of(client_name, resource_uri, lock_type))

    @overload
    def get_client(self, name: str) -> Client: ...
    @overload
    def get_client(self, name: int) -> Client | None: ...
    def get_client(self, name: str | int) -> Client | None:
        """Return the client with this name, creating it if necessary. Given an id, return that client or None."""
        if not isinstance(name, str):
            return self.get_client_by_id(name)
        return _client(self._run(resources.entry_of(Kind.CLIENT, resources.client_name_of("name", name))))

    def get_client_by_id(self, client_id: int) -> Client | None:
        entry = self._run(resources.entry_by_id(Kind.CLIENT, _number("client_id", client_id)))
        return _client(entry) if entry else None

    def get_clients(self) -> list[Client]:
        """Return all registered clients, sorted by id."""
        return [_client(entry) for entry in self._run(registry.entries(Kind.CLIENT))]

    def delete_client(self, client: Client | int | str) -> None:
        """Delete a client, given as an object, an id or a name.

        Raises ValueError if the client does not exist, or LockException if it holds or is waiting for a lock.
        """
        self._delete(Kind.CLIENT, client.client_id if isinstance(client, Client) else client)

    @overload
    def get_resource(self, uri: str) -> Resource: ...
    @overload
    def get_resource(self, uri: int) -> Resource | None: ...
    def get_resource(self, uri: str | int) -> Resource | None:
        """Return the resource with this URI, creating it if necessary. Given an id, return that resource or None."""
        if not isinstance(uri, str):
            return self.get_resource_by_id(uri)
        return _resource(self._run(resources.entry_of(Kind.RESOURCE, resources.resource_uri_of("uri", uri))))

    def get_resource_by_id(self, resource_id: int) -> Resource | None:
        entry = self._run(resources.entry_by_id(Kind.RESOURCE, _number("resource_id", resource_id)))
        return _resource(entry) if entry else None

    def get_resources(self) -> list[Resource]:
        """Return all registered resources, sorted by id."""
        return [_resource(entry) for entry in self._run(registry.entries(Kind.RESOURCE))]

    def delete_resource(self, resource: Resource | int | str) -> None:
        """Delete a resource, given as an object, an id or a URI.

        Raises ValueError if the resource does not exist, or LockException if it is locked or waited for.
        """
        self._delete(Kind.RESOURCE, resource.resource_id if isinstance(resource, Resource) else resource)

    def close(self) -> None:
        """Close the connections. Locks stay held. It is safe to call this twice."""
        self._client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def _run[T](self, flow: Flow[T]) -> T:
        return self._client._transport.run(flow)

    def _roll_back(self, token: int) -> None:
        with self._client._transport.locked_engine() as engine:
            engine.background(calls.unlock(token), now())

    def _delete(self, kind: Kind, which: int | str) -> None:
        self._run(resources.delete_entry(kind, which if isinstance(which, str) else _number(kind.lower(), which)))


def _client(entry: Entry) -> Client:
    return Client(entry.id, entry.name)


def _resource(entry: Entry) -> Resource:
    return Resource(entry.id, entry.name)


def options_of(url: str, source: str) -> dict[str, Any]:
    """Converts a lockd:// URL to arguments for LockdClient, or raises a ValueError that calls the URL `source`."""
    scheme, separator, rest = url.partition("://")
    if not separator:
        scheme, rest = SCHEME, url
    if scheme.lower() != SCHEME:
        raise ValueError(_not_lockd(scheme, source))
    hosts, _, query = rest.partition("?")
    hosts = hosts.removesuffix("/")
    if "/" in hosts or "@" in hosts + query.partition("=")[0] or "#" in url:
        form = f"{SCHEME}://HOST:PORT[,HOST:PORT…][?OPTION=VALUE[&…]]"
        raise ValueError(f"{source} must have the form {form}; pass an access token with the token_file option")
    options: dict[str, Any] = _options(query, source)
    if hosts:
        options["endpoints"] = hosts.split(",")
    return options


def _not_lockd(scheme: str, source: str) -> str:
    """Returns the error message for a URL with another scheme. It omits the rest, which may hold a password."""
    database = scheme.partition("+")[0].lower()
    what = "names a database" if database in _DATABASES else "is not a lockd URL"
    return (
        f"{source} begins with {scheme}:// and {what}: resource locks are kept by lockd. Start a node (`lockd serve`), "
        f"set {source} to {SCHEME}://HOST:PORT, and acquire any held locks again: docs/workflows/ensembl.md"
    )


def _options(query: str, source: str) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in (*_PATHS, "timeout"):
            raise ValueError(f"{source}: {name} is not an option; the options are {', '.join(_PATHS)} and timeout")
        if name in found or not value:
            raise ValueError(f"{source}: {name} is {'repeated' if name in found else 'empty'}")
        found[name] = _seconds(value, source) if name == "timeout" else value
    return found


def _seconds(value: str, source: str) -> float:
    try:
        return float(value)
    except ValueError:
        raise ValueError(f"{source}: timeout must be a number of seconds, not {value!r}") from None


def _number(what: str, value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise ValueError(f"{what} must be an integer id, not {resources.shown(value)}")
    return value
