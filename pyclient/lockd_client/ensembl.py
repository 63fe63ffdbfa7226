"""The resource locks of Ensembl's production services, kept by lockd: its ResourceLocker with the same methods.

    from lockd_client.ensembl import LockException, ResourceLocker

    locker = ResourceLocker("lockd://db1:2080,db2:2080,db3:2080")
    lock = locker.lock("ProteinFeaturePipeline", "mysql://server:3306/mydb", "write")
    locker.unlock(lock)

A lock is a hold without a time limit: it stays until somebody unlocks it by its id, which is its fencing token.
Clients are the owners of holds, resources the names of locks; both have ids in the cluster's registry. What differs
from the library with a database is in docs/resource-locker.md.
"""

import os
from types import TracebackType
from typing import Any, Self, TypeVar, overload
from urllib.parse import parse_qsl

from lockd_client._ensembl import resources
from lockd_client._ensembl.resources import CREATED as CREATED
from lockd_client._ensembl.resources import Client as Client
from lockd_client._ensembl.resources import LockException as LockException
from lockd_client._ensembl.resources import Resource as Resource
from lockd_client._ensembl.resources import ResourceLock as ResourceLock
from lockd_client._rpc import calls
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

T = TypeVar("T")

for _known in (Client, LockException, Resource, ResourceLock):
    _known.__module__ = __name__  # where programs find them, tracebacks name them, and pickles look for them


class ResourceLocker:
    """Locks on resources: 'read', of which there may be many, or 'write', beside which there is no other.

    They are advisory, do not wait and have no time limit. The same client is in its own way, except that it may have
    many read locks, each with an id of its own. Whoever has the id unlocks; where the cluster asks who calls, it takes
    the identity that locked. Thread-safe; a forked child may go on using it. Close it, or use it with `with`.

    Besides what is named at each method, all of them raise LockdErrors, such as Unavailable, OutcomeUnknown and
    PermissionDenied. InvalidArgument is a ValueError, too.
    """

    def __init__(self, url: str | None = None, timeout: float | None = None) -> None:
        """url: lockd://host:port, or several host:port separated by commas, with options behind a `?`: token_file,
        cacert, cert and key, which are paths, and timeout, the seconds that a call may take. lockd:// may be left out.
        None or empty: LOCK_URI of the environment. Without hosts, and for each option that is not given, it is what
        LockdClient takes (LOCKD_ENDPOINTS, LOCKD_TOKEN_FILE, …, client.toml).

        timeout: not used. It is taken since it was how long to keep connections to a database.

        Raises ValueError.
        """
        self.url = url or os.environ.get(ENVIRONMENT, "")
        self._client = LockdClient(**options_of(self.url, "url" if url else ENVIRONMENT))

    # ---- locks

    def lock(self, client_name: str, resource_uri: str, lock_type: str) -> ResourceLock:
        """Takes a lock, or says at once who is in the way. The client and the resource get ids if they have none.

        client_name: 1 to 64 characters; resource_uri: 1 to 512 bytes of UTF-8; both without control characters.
        lock_type: 'read' or 'write'.

        Raises LockException where others hold the resource, or wait for it, and ValueError.
        """
        return self._run(resources.locking(client_name, resource_uri, lock_type, self._roll_back))

    def unlock(self, lock: ResourceLock | int) -> None:
        """lock: or its id.

        Raises ValueError where there is no such lock (any more), and LockException where the cluster asks who calls and
        another identity took it.
        """
        self._run(
            resources.unlocking(lock.resource_lock_id if isinstance(lock, ResourceLock) else _number("lock", lock))
        )

    def get_lock(self, lock_id: int) -> ResourceLock | None:
        """None where there is no such lock (any more). Of a hold of several resources: the first."""
        return self._run(resources.lock_of(_number("lock_id", lock_id)))

    def get_locks(
        self, *, client_name: str | None = None, resource_uri: str | None = None, lock_type: str | None = None
    ) -> list[ResourceLock]:
        """All that match what is given, in the order of their ids: every hold that would be in a lock's way, also those
        that were taken otherwise; of one resource at most 1000. Read in pages: each is of one moment, not all together.
        """
        return self._run(resources.locks_of(client_name, resource_uri, lock_type))

    # ---- clients

    @overload
    def get_client(self, name: str) -> Client: ...
    @overload
    def get_client(self, name: int) -> Client | None: ...
    def get_client(self, name: str | int) -> Client | None:
        """The client of this name, which is made if there is none; or by its id, None if there is none."""
        if not isinstance(name, str):
            return self.get_client_by_id(name)
        return _client(self._run(resources.entry_of(Kind.CLIENT, resources.client_name_of("name", name))))

    def get_client_by_id(self, client_id: int) -> Client | None:
        entry = self._run(resources.entry_by_id(Kind.CLIENT, _number("client_id", client_id)))
        return _client(entry) if entry else None

    def get_clients(self) -> list[Client]:
        """In the order of their ids."""
        return [_client(entry) for entry in self._run(resources.entries(Kind.CLIENT))]

    def delete_client(self, client: Client | int | str) -> None:
        """client: or its id, or its name.

        Raises ValueError where there is no such client, and LockException where it has active locks, or waits for one.
        """
        self._delete(Kind.CLIENT, client.client_id if isinstance(client, Client) else client)

    # ---- resources

    @overload
    def get_resource(self, uri: str) -> Resource: ...
    @overload
    def get_resource(self, uri: int) -> Resource | None: ...
    def get_resource(self, uri: str | int) -> Resource | None:
        """The resource of this URI, which is made if there is none; or by its id, None if there is none."""
        if not isinstance(uri, str):
            return self.get_resource_by_id(uri)
        return _resource(self._run(resources.entry_of(Kind.RESOURCE, resources.resource_uri_of("uri", uri))))

    def get_resource_by_id(self, resource_id: int) -> Resource | None:
        entry = self._run(resources.entry_by_id(Kind.RESOURCE, _number("resource_id", resource_id)))
        return _resource(entry) if entry else None

    def get_resources(self) -> list[Resource]:
        """In the order of their ids."""
        return [_resource(entry) for entry in self._run(resources.entries(Kind.RESOURCE))]

    def delete_resource(self, resource: Resource | int | str) -> None:
        """resource: or its id, or its URI.

        Raises ValueError where there is no such resource, and LockException where it is locked, or waited for.
        """
        self._delete(Kind.RESOURCE, resource.resource_id if isinstance(resource, Resource) else resource)

    # ---- the end

    def close(self) -> None:
        """Closes the connections; locks stay. May be called twice."""
        self._client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    # ---- inside

    def _run(self, flow: Flow[T]) -> T:
        return self._client._transport.run(flow)

    def _roll_back(self, token: int) -> None:
        with self._client._transport.inside() as engine:
            engine.background(calls.unlock(token), now())

    def _delete(self, kind: Kind, which: int | str) -> None:
        self._run(resources.deleting(kind, which if isinstance(which, str) else _number(kind.lower(), which)))


def _client(entry: Entry) -> Client:
    return Client(entry.id, entry.name)


def _resource(entry: Entry) -> Resource:
    return Resource(entry.id, entry.name)


# ---- what is given, and what is said


def options_of(url: str, source: str) -> dict[str, Any]:
    """What LockdClient is made with. source: what messages call the url. Raises ValueError."""
    scheme, separator, rest = url.partition("://")
    if not separator:
        scheme, rest = SCHEME, url
    if scheme.lower() != SCHEME:
        raise ValueError(_not_lockd(scheme, source))
    hosts, _, query = rest.partition("?")
    hosts = hosts.removesuffix("/")
    if "/" in hosts or "@" in hosts or "#" in url:
        form = f"{SCHEME}://HOST:PORT[,HOST:PORT…][?OPTION=VALUE[&…]]"
        raise ValueError(f"{source} must have the form {form}; pass an access token with the token_file option")
    options: dict[str, Any] = _options(query, source)
    if hosts:
        options["endpoints"] = hosts.split(",")
    return options


def _not_lockd(scheme: str, source: str) -> str:
    """Nothing else of the URL, which may have a password in it."""
    database = scheme.partition("+")[0].lower()
    what = "names a database" if database in _DATABASES else "is not a lockd URL"
    return (
        f"{source} begins with {scheme}:// and {what}: resource locks are kept by lockd. Start a node (`lockd serve`), "
        f"set {source} to {SCHEME}://HOST:PORT, and acquire any held locks again: docs/resource-locker.md"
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
        raise ValueError(f"{what} must be an integer id, not {value!r}")
    return value
