"""Parses database URIs into addresses that can be printed without their passwords. Nothing here contacts a server.

mysql://USER:PASSWORD@HOST:PORT/DATABASE    MySQL or MariaDB; mariadb:// and mysql+pymysql:// are synonyms
sqlite:////srv/data/DATABASE.db             a SQLite file; the database's name is the file name without extension
"""

import os
import re
from dataclasses import KW_ONLY, dataclass, field, replace
from pathlib import Path
from typing import Literal, Self
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from lockd.workflows.steps import Failed

Engine = Literal["mysql", "sqlite"]

MYSQL_PORT = 3306
MYSQL_NAME_MAX = 64
TLS_OPTIONS = ("ssl_ca", "ssl_cert", "ssl_key")  # paths; the server's certificate is checked against ssl_ca
IGNORED_OPTIONS = ("charset",)  # utf8mb4 is always used

_SCHEMES: dict[str, Engine] = {
    "mysql": "mysql",
    "mysql+pymysql": "mysql",
    "mysql+mysqldb": "mysql",
    "mysql+mysqlconnector": "mysql",
    "mariadb": "mysql",
    "mariadb+pymysql": "mysql",
    "sqlite": "sqlite",
    "sqlite+pysqlite": "sqlite",
}
_SYSTEM_DATABASES = frozenset({"information_schema", "mysql", "performance_schema", "sys"})
_LOOPBACK = re.compile(r"localhost|::1|127(\.\d{1,3}){3}")
_HOST = re.compile(r"[A-Za-z0-9._-]{1,253}|[0-9A-Fa-f:.]{2,45}")
_PASSWORD_OPTION = re.compile(r"^\d+/.*[?&]\w+=")
_FORMS = "mysql://USER:PASSWORD@HOST:PORT/DATABASE or sqlite:////PATH/OF/FILE"


class BadAddress(Failed, ValueError):
    """A database URI is invalid. The message never quotes the URI, because it may contain a password."""


@dataclass(frozen=True, slots=True)
class Address:
    """The address of one database or, if `name` is empty, of a location that holds databases: a server or a folder.

    str() and repr() show no password. Two addresses name the same database if their `resource` is equal.
    """

    engine: Engine
    name: str
    _: KW_ONLY
    user: str = ""
    password: str = field(default="", repr=False)
    host: str = ""
    port: int = 0
    path: str = ""
    """The absolute path of a SQLite file or folder."""
    options: tuple[tuple[str, str], ...] = ()

    @classmethod
    def of(cls, uri: str, what: str = "uri") -> Self:
        """Parses a URI that must name a database. Raises BadAddress, in which `what` names the field or setting."""
        address = cls.parse(uri, what)
        if not address.name:
            raise BadAddress(f"{what} names no database; it must have the form {_FORMS}")
        if os.path.isdir(address.path):
            raise BadAddress(f"{what} is {address}, a folder; it must name a file")
        return address

    @classmethod
    def of_location(cls, uri: str, what: str = "uri") -> Self:
        """Parses the URI of a server or of a folder of SQLite files, for use with with_name(). Raises BadAddress."""
        address = cls.parse(uri, what)
        if address.engine == "sqlite":
            return replace(address, name="")
        if address.name:
            raise BadAddress(f"{what} must name a server, not a database: mysql://USER:PASSWORD@HOST:PORT/")
        return address

    def with_name(self, name: str, like: Address | None = None) -> Self:
        """Returns the address of another database on the same server or in the same folder. Raises BadAddress.

        A SQLite file gets the extension of `like`, or else that of this address.
        """
        if self.engine == "mysql":
            return replace(self, name=_checked_name(name, "the address"))
        if not name or "/" in name or name in (".", "..") or not name.isprintable():
            raise BadAddress(f"{name!r} cannot be the name of a SQLite database: it must be a valid file name")
        folder = Path(self.path) if not self.name else Path(self.path).parent
        ending = Path((like or self).path).suffix if like or self.name else ""
        return replace(self, name=name, path=str(folder / f"{name}{ending or '.db'}"))

    @property
    def location(self) -> Self:
        """The address of the server or folder that contains this database."""
        if self.engine == "mysql" or not self.name:
            return replace(self, name="")
        return replace(self, name="", path=str(Path(self.path).parent))

    @property
    def uri(self) -> str:
        """The URI including the password. Use it only to connect, and never log or display it."""
        if self.engine == "sqlite":
            return self.safe_uri
        user = quote(self.user, safe="")
        if self.password:
            user += ":" + quote(self.password, safe="")
        options = "?" + urlencode(self.options) if self.options else ""
        return f"mysql://{user}{'@' if user else ''}{_server(self.host, self.port)}/{self.name}{options}"

    @property
    def safe_uri(self) -> str:
        """The URI without the password, which is safe to log and display."""
        if self.engine == "sqlite":
            return f"sqlite:///{self.path}"
        user = quote(self.user, safe="") + "@" if self.user else ""
        return f"mysql://{user}{_server(self.host, self.port)}/{self.name}"

    @property
    def resource(self) -> str:
        """The name of the lock on the database's address, which is the same for all spellings of its URI.

        Host names are not resolved, but all loopback addresses count as localhost. Symbolic links in a path are
        followed.
        """
        if self.engine == "sqlite":
            return f"sqlite:///{os.path.realpath(self.path)}"
        host = "localhost" if _LOOPBACK.fullmatch(self.host) else self.host
        return f"mysql://{_server(host, self.port)}/{self.name.lower()}"  # only some servers are case-sensitive

    def __str__(self) -> str:
        return self.safe_uri

    @classmethod
    def parse(cls, uri: str, what: str = "uri") -> Self:
        """Parses the URI of a database or a location without accessing the file system. Raises BadAddress."""
        if not isinstance(uri, str) or not uri.strip():
            raise BadAddress(f"{what} is missing; it must have the form {_FORMS}")
        uri = uri.strip()
        scheme, separator, rest = uri.partition("://")
        engine = _SCHEMES.get(scheme.lower()) if separator else None
        if engine is None:
            raise BadAddress(f"{what} begins with neither mysql:// nor sqlite:///; it must have the form {_FORMS}")
        if not uri.isprintable():
            raise BadAddress(f"{what} contains unprintable characters")
        return cls._mysql(rest, what) if engine == "mysql" else cls._sqlite(rest, what)

    @classmethod
    def _sqlite(cls, rest: str, what: str) -> Self:
        if not rest.startswith("/") or "?" in rest:
            raise BadAddress(f"{what} must have the form sqlite:///PATH, without host and options")
        path = rest[1:]
        if not path or path == ":memory:":
            raise BadAddress(f"{what} names no file; it must have the form sqlite:///PATH")
        is_folder = path.endswith("/")
        path = os.path.abspath(path)
        return cls("sqlite", "" if is_folder else Path(path).stem, path=path)

    @classmethod
    def _mysql(cls, rest: str, what: str) -> Self:
        credentials, at, server = rest.rpartition("@")  # a password may have an @ that is not written as %40
        user, _, password = credentials.partition(":")
        if not at:
            user, password = "", ""
        if "/" in user or _PASSWORD_OPTION.search(password):  # the last @ belongs to the path or the query
            raise BadAddress(f"{what} has an @ after the host; it must have the form {_FORMS}")
        try:
            parts = urlsplit(f"mysql://{server}")
            host, port = parts.hostname or "", parts.port or MYSQL_PORT
        except ValueError:
            raise BadAddress(f"{what} has no HOST:PORT/DATABASE after the @; a port must be 1 to 65535") from None
        host = host.rstrip(".")
        if not _HOST.fullmatch(host):
            raise BadAddress(f"{what} has a missing or invalid host; it must have the form {_FORMS}")
        name = parts.path.removeprefix("/")
        return cls(
            "mysql",
            _checked_name(name, what) if name else "",
            user=unquote(user),
            password=unquote(password),
            host=host,
            port=port,
            options=_options(parts.query, what),
        )


def _server(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _checked_name(name: str, what: str) -> str:
    if not 0 < len(name) <= MYSQL_NAME_MAX or not re.fullmatch(r"[^/\\.?#%\x00-\x20\x7f`]+", name):
        raise BadAddress(
            f"{what} is invalid: a database name must have 1 to {MYSQL_NAME_MAX} characters, no space and none of"
            " . / \\ ? # % `"
        )
    if name.lower() in _SYSTEM_DATABASES:
        raise BadAddress(f"{what} names {name}, which is a system database")
    return name


def _options(query: str, what: str) -> tuple[tuple[str, str], ...]:
    found = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name in TLS_OPTIONS and value:
            found[name] = value
        elif name not in IGNORED_OPTIONS:
            raise BadAddress(f"{what} has an unsupported option; only {', '.join(TLS_OPTIONS)} are allowed, with paths")
    if found and "ssl_ca" not in found:
        raise BadAddress(f"{what} has {next(iter(found))} without ssl_ca, which is required to verify the server")
    return tuple(sorted(found.items()))
