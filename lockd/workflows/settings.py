"""Reads the settings that both workflow services share.

Command-line options override environment variables, which override the YAML file. A setting has the same name in all
three, in upper case in the environment: staging_uri and STAGING_URI. gather() collects the raw values, and each
component's dataclass validates its own.
"""

import difflib
import os
import re
import stat
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from lockd.config.cluster_file import PORT_MAX
from lockd.workflows.passwords import encode_credentials, has_password
from lockd_client import LockdClient
from lockd_client._config import files
from lockd_client._config.endpoints import is_loopback
from lockd_client._config.strict_yaml import as_bool, as_int, as_number, load, shown

NAMES: Final[Mapping[str, str]] = {
    "jobs_uri": (
        "job database: sqlite:///PATH, or postgresql:// or mysql:// for workers on several machines "
        "(default: jobs.db in the data directory)"
    ),
    "broker_uri": "RabbitMQ that wakes remote workers, amqp://USER:PASSWORD@HOST/ (default: the service runs the jobs)",
    "at_once": "how many jobs one process runs at a time (default: 4 handovers, or about 1000 eHive jobs)",
    "outage_max": "how long transient errors are retried before a job fails, in seconds (default: 86400, one day)",
    "report_server": "RabbitMQ server for reports, amqp://USER:PASSWORD@HOST/ (default: reports are not published)",
    "report_exchange": "RabbitMQ exchange for reports (default: report_exchange)",
    "smtp_server": "mail server for notifying a job's contact of a failure, HOST:PORT (default: no mail is sent)",
    "mail_from": "sender address of those notifications (default: lockd@HOST, with this host's name)",
    "smtp_security": "starttls, tls or none (default: STARTTLS if offered; required with smtp_user or smtp_cacert)",
    "smtp_cacert": "CA certificate file (PEM) for verifying the mail server (default: the system's)",
    "smtp_user": "user name for logging in to the mail server (default: no login)",
    "smtp_password_file": "file with that user's password (default: none)",
    "lockd_endpoints": (
        "addresses of the lockd nodes, separated by commas (default: from client.toml, or 127.0.0.1:2080)"
    ),
    "lockd_cacert": "CA certificate file (PEM) for verifying the lockd nodes (default: from client.toml, or none)",
    "lockd_cert": "client certificate file (PEM) for connecting to lockd (default: from client.toml, or none)",
    "lockd_key": "private key file (PEM) for lockd_cert (default: from client.toml, or none)",
    "lockd_token_file": "file with this service's access token for lockd (default: LOCKD_TOKEN, or from client.toml)",
    "lockd_console": "URL of lockd's console, for links to locks (default: the first node, on the next port)",
}
"""Maps the name of each setting that both services have to its help text."""

_RESTRICTIONS: Final = (
    "allowed_database_types",
    "allowed_divisions",
    "allowed_sources",
    "allowed_targets",
    "ask_tokens",
    "dispatch_species",
)
"""Settings that permit more if they are unset. An empty value is an error instead of selecting the default."""

_DEPENDENCIES: Final[Mapping[str, tuple[str, ...]]] = {
    "smtp_server": ("mail_from", "smtp_security", "smtp_cacert", "smtp_user"),
    "report_server": ("report_exchange",),
    "event_uri": ("event_token_file",),
    "copy_uri": ("copy_job_user", "production_email"),
    "dispatch_targets": ("dispatch_species",),
}
"""Maps a setting to those that have no effect without it."""

_PASSWORD = re.compile(r"://(?!USER:PASSWORD@)[^/\s]*:[^/\s]*@")  # matches comments too, but not the help's placeholder
_FAILOVER = re.compile(r";(?=\w+://)")  # Kombu takes several brokers, separated by semicolons


class BadSetting(ValueError):
    """A setting is invalid. The message names it, but never quotes a value that may contain a password."""


def gather(
    names: Mapping[str, str],
    *,
    options: Mapping[str, object],
    environ: Mapping[str, str],
    file: Path | None = None,
    warn: Callable[[str], None] = lambda _message: None,
) -> dict[str, Any]:
    """Collects the settings from the file, the environment and the options.

    `names` lists the valid settings. Scalars from the file and the environment are returned as strings. `warn` is
    called for each value that has no effect. Raises BadSetting if the file cannot be used or a restriction is empty.
    """
    places: list[tuple[str, Mapping[str, Any]]] = [
        (str(file), {} if file is None else _read(file, names)),
        ("the environment", {name: environ[name.upper()] for name in names if name.upper() in environ}),
        ("--set", {name: value for name, value in options.items() if name in names and value not in (None, ())}),
    ]
    found = {name: value for _, values in places for name, value in values.items() if not _is_empty(value)}
    for place, values in places:
        for name in (name for name, value in values.items() if _is_empty(value)):
            if name in _RESTRICTIONS and name not in found:
                raise BadSetting(f"{name} is empty in {place}; give it a value, or remove it to lift the restriction")
            warn(f"{name} is empty in {place}, so {'its other value' if name in found else 'its default'} applies")
    for warning in _ineffective(names, found, environ):
        warn(warning)
    return {name: _expanded(name, value) for name, value in found.items()}


def _expanded(name: str, value: object) -> object:
    """Expands `~` at the start of a path. Raises BadSetting for whatever else only a shell would expand."""
    if files.has_variable(name, value):
        raise BadSetting(f"{name} {files.NOT_EXPANDED}")
    if ":///~/" in str(value):
        raise BadSetting(f"{name} has ~ inside a URI, where lockd does not expand it: write out the home directory")
    return os.path.expanduser(value) if isinstance(value, str) and value.startswith("~/") else value


def _is_empty(value: object) -> bool:
    return value in (None, [], {}) or (isinstance(value, str) and not value.strip())


def _ineffective(names: Mapping[str, str], values: Mapping[str, Any], environ: Mapping[str, str]) -> Iterator[str]:
    """Describes the settings that depend on a missing one, and the variables that look like misspelled settings."""
    for needed, dependents in _DEPENDENCIES.items():
        if needed not in values:
            yield from (f"{name} has no effect, because {needed} is not set" for name in dependents if name in values)
    variables = [name.upper() for name in names]
    for variable in sorted(environ.keys() - variables):
        for spelling in dict.fromkeys([variable.upper(), variable.upper().removeprefix("LOCKD_")]):
            if near := difflib.get_close_matches(spelling, variables, n=1, cutoff=0.92):
                yield f"the environment variable {variable} is not a setting of this service; did you mean {near[0]}?"


def get_int(values: Mapping[str, Any], name: str, default: int, least: int, most: int) -> int:
    """Returns an integer setting. Raises BadSetting unless it is between `least` and `most`."""
    given = values.get(name, default)
    value = as_int(given)
    if value is None or not least <= value <= most:
        raise BadSetting(f"{name} is {shown(given)}; it must be an integer from {least} to {most}")
    return value


def get_seconds(values: Mapping[str, Any], name: str, default: float, least: float, most: float) -> float:
    """Returns a setting in seconds. Raises BadSetting unless it is between `least` and `most`."""
    given = values.get(name, default)
    value = as_number(given)
    if value is None or not least <= value <= most:
        raise BadSetting(f"{name} is {shown(given)}; it must be a number of seconds from {least:g} to {most:g}")
    return float(value)


def get_bool(values: Mapping[str, Any], name: str, default: bool) -> bool:
    """Returns a boolean setting, which may also be written as 0 or 1. Raises BadSetting for any other value."""
    given = values.get(name, default)
    value = bool(int(given)) if given in ("0", "1") else as_bool(given)
    if value is None:
        raise BadSetting(f"{name} is {shown(given)}; it must be true or false")
    return value


def get_text(values: Mapping[str, Any], name: str, default: str = "") -> str:
    """Returns a string setting without surrounding whitespace. Raises BadSetting if it is a list or a mapping."""
    value = values.get(name, default)
    if not isinstance(value, str | Path):
        raise BadSetting(f"{name} must be a string, not a list or a mapping")
    return str(value).strip()


def get_list(values: Mapping[str, Any], name: str) -> tuple[str, ...]:
    """Returns a setting that is a YAML list or a comma-separated string. Raises BadSetting if it has no entries."""
    value = values.get(name, "")
    parts = value if isinstance(value, list | tuple) else get_text(values, name).split(",")
    if any(part is None or isinstance(part, list | Mapping) for part in parts):
        raise BadSetting(f"{name} has an entry that is empty or not a string")
    found = tuple(filter(None, (str(part).strip() for part in parts)))
    if name in values and not found:
        raise BadSetting(f"{name} is empty; list at least one entry, or remove the setting")
    return found


def get_file(values: Mapping[str, Any], name: str) -> str:
    """Returns the path in a setting, or "" if it is not set. Raises BadSetting unless the file is readable."""
    path = get_text(values, name)
    if not path:
        return ""
    if not (os.path.isfile(path) and os.access(path, os.R_OK)):  # It is read for each use, so a pipe will not do.
        raise BadSetting(f"{name} does not name a readable file")
    try:
        files.read(path)
    except OSError as error:
        raise BadSetting(f"{name}: {error.strerror}") from None
    return path


def get_url(values: Mapping[str, Any], name: str) -> str:
    """Returns the URL in a setting without a final slash or /ui/, or "" if it is not set. Raises BadSetting."""
    url = get_text(values, name)
    found = re.fullmatch(r"https?://(?:[\w.-]+|\[[\w:.]+\])(?::([0-9]{1,5}))?(?:/[^?#\s\\]*)?", url)
    if url and not (found and url.isprintable() and int(found[1] or 0) <= PORT_MAX):
        raise BadSetting(f"{name} must be a URL without a user or a query, such as https://locks.example.com/PREFIX")
    return url.rstrip("/").removesuffix("/ui")


def default_data_dir(environ: Mapping[str, str], service: str) -> Path:
    """Returns a service's default data directory, next to that of `lockd serve`. Raises BadSetting without a home."""
    data = environ.get("XDG_DATA_HOME", "")
    if Path(data).is_absolute():
        return Path(data) / "lockd" / service
    home = environ.get("HOME", "")
    if not home:
        raise BadSetting("neither XDG_DATA_HOME nor HOME is set, so there is no default data directory; use --data-dir")
    return Path(home) / ".local" / "share" / "lockd" / service


@dataclass(frozen=True, slots=True, kw_only=True)
class LockdSettings:
    """The addresses and credentials for connecting to lockd. Fields that are None get LockdClient's defaults."""

    endpoints: tuple[str, ...] | None = None
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    token_file: str | None = None

    def client_kwargs(self) -> dict[str, Any]:
        """Returns the fields that are set, as keyword arguments for LockdClient or AsyncLockdClient."""
        return {name: value for name in self.__slots__ if (value := getattr(self, name)) is not None}

    def client(self) -> LockdClient:
        """Creates a client with these settings. Raises InvalidArgument if they are invalid."""
        return LockdClient(**self.client_kwargs())

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> LockdSettings:
        """Reads the lockd_* settings. Raises BadSetting."""
        paths = {name: get_text(values, f"lockd_{name}") or None for name in ("cacert", "cert", "key", "token_file")}
        return cls(endpoints=get_list(values, "lockd_endpoints") or None, **paths)


@dataclass(frozen=True, slots=True, kw_only=True)
class SmtpSettings:
    """The TLS and login settings for the mail server.

    An empty `security` means opportunistic STARTTLS (RFC 7435): encrypt if the server offers it, and verify nothing.
    """

    security: str = ""
    cacert: str = ""
    user: str = ""
    password_file: str = ""

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> SmtpSettings:
        """Reads and validates the smtp_* settings. Raises BadSetting."""
        security = get_text(values, "smtp_security").lower()
        cacert, user, password_file = (get_text(values, f"smtp_{name}") for name in ("cacert", "user", "password_file"))
        if security not in ("", "starttls", "tls", "none"):
            raise BadSetting(f"smtp_security is {security!r}; it must be starttls, tls or none")
        if bool(user) != bool(password_file):
            raise BadSetting("smtp_user and smtp_password_file must be set together")
        if user and security == "none":
            raise BadSetting("smtp_security is none, so the password would be sent in clear text; use starttls or tls")
        for name in ("smtp_cacert", "smtp_password_file"):
            get_file(values, name)
        security = security or ("starttls" if user or cacert else "")
        return cls(security=security, cacert=cacert, user=user, password_file=password_file)


@dataclass(frozen=True, slots=True, kw_only=True)
class CommonSettings:
    """The settings that both services share. An `at_once` of 0 selects the workflow's own limit.

    The URIs may contain passwords, so repr() leaves them out.
    """

    jobs_uri: str = field(repr=False)
    broker_uri: str = field(default="", repr=False)
    at_once: int = 0
    outage_max: float = 86_400.0
    report_server: str = field(default="", repr=False)
    report_exchange: str = "report_exchange"
    smtp_server: str = ""
    mail_from: str = ""
    smtp: SmtpSettings = SmtpSettings()
    lockd: LockdSettings = LockdSettings()
    lockd_console: str = ""

    @classmethod
    def of(cls, values: Mapping[str, Any], folder: Path) -> CommonSettings:
        """Reads and validates the settings.

        `folder` holds the job database unless jobs_uri is set. Raises BadSetting.
        """
        return cls(
            jobs_uri=get_text(values, "jobs_uri") or f"sqlite:///{folder.absolute()}/jobs.db",
            broker_uri=";".join(map(encode_credentials, _FAILOVER.split(get_text(values, "broker_uri")))),
            at_once=get_int(values, "at_once", 0, 0, 10_000),
            outage_max=get_seconds(values, "outage_max", 86_400, 0, 30 * 86_400),
            report_server=";".join(map(encode_credentials, _FAILOVER.split(get_text(values, "report_server")))),
            report_exchange=get_text(values, "report_exchange", "report_exchange"),
            smtp_server=_get_smtp_server(values),
            mail_from=get_text(values, "mail_from"),
            smtp=SmtpSettings.of(values),
            lockd=LockdSettings.of(values),
            lockd_console=get_url(values, "lockd_console"),
        )

    def console_url(self) -> str:
        """Returns the URL of lockd's console. By default, a node serves HTTP on the port after its gRPC port."""
        if self.lockd_console:
            return f"{self.lockd_console}/ui/"
        with self.lockd.client() as client:
            first = client.endpoints[0]
        host, _, port = first.rpartition(":")
        scheme = "http" if is_loopback(first) and not self.lockd.cacert else "https"
        return f"{scheme}://{host}:{int(port) + 1}/ui/" if port.isdecimal() else ""


def _get_smtp_server(values: Mapping[str, Any]) -> str:
    server = get_text(values, "smtp_server")
    found = re.fullmatch(r"(?:[\w.-]*|\[[\w:.%]+\])(?:(?<=.):([0-9]{1,5}))?", server)
    if not found or int(found[1] or 0) > PORT_MAX:  # The message omits the value, which may have a password.
        raise BadSetting(
            "smtp_server must be HOST or HOST:PORT, such as mail:25, and not a URL. "
            "For TLS and a login, set smtp_security, smtp_user and smtp_password_file"
        )
    return server


def _read(path: Path, names: Mapping[str, str]) -> dict[str, Any]:
    try:
        content, mode = files.text(files.read(path)), stat.S_IMODE(path.stat().st_mode)
        found = load(content) or {}
    except OSError as error:
        raise BadSetting(f"{path}: {error.strerror}") from error
    except files.BadFile as error:
        raise BadSetting(f"{path} {error}") from None
    if not isinstance(found, dict):
        raise BadSetting(f"{path} must contain settings such as `staging_uri: mysql://...`")
    for name in found:
        if name not in names:
            raise BadSetting(f"{path}: unknown setting {name}; {files.spelling_hint(name, sorted(names))}")
    if mode & (stat.S_IROTH | stat.S_IWOTH) and (_PASSWORD.search(content) or has_password(found)):
        raise BadSetting(
            f"{path} contains a password and is accessible to all users (mode {mode:04o}); "
            f"{files.permission_hint(path)}"
        )
    return found
