"""Settings of the workflow services: options over environment over a YAML file, under one name each.

A name in lower case is that of an option and of a line in the file. In capitals it is the environment's: staging_uri
and STAGING_URI. gather() collects what is there. The dataclass of each part checks its own values.
"""

import difflib
import os
import re
import stat
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from lockd.workflows.passwords import encoded, has_password
from lockd_client import LockdClient
from lockd_client._config import files as saved
from lockd_client._config.strict_yaml import load, number, truth, whole

NAMES: Final[Mapping[str, str]] = {
    "jobs_uri": "database of jobs: sqlite:///PATH, or postgresql:// or mysql:// for workers on several machines",
    "broker_uri": "RabbitMQ that wakes workers on other machines, amqp://USER:PASSWORD@HOST/; none: the service works",
    "at_once": "how many jobs a process works on at a time",
    "outage_max": "seconds for which trouble is waited out before a job fails",
    "report_server": "RabbitMQ that gets reports, amqp://USER:PASSWORD@HOST/",
    "report_exchange": "exchange for the reports there",
    "smtp_server": "mail server that tells the contact of a failure, HOST:PORT",
    "mail_from": "sender of these mails",
    "smtp_security": "starttls, tls or none (default: STARTTLS if offered; required with smtp_user or smtp_cacert)",
    "smtp_cacert": "CA certificate file (PEM) for verifying the mail server (default: the system's)",
    "smtp_user": "user name for logging in to the mail server",
    "smtp_password_file": "file with that user's password",
    "lockd_endpoints": "nodes of lockd, separated by commas",
    "lockd_cacert": "certificates that lockd's nodes are checked by",
    "lockd_cert": "certificate that this service shows to lockd",
    "lockd_key": "its key",
    "lockd_token_file": "file with the token that this service shows to lockd",
}
"""The settings that both services have, each with its help."""

_PASSWORD = re.compile(r"://(?!USER:PASSWORD@)[^/\s]*:[^/\s]*@")  # also in a comment, but not the help's placeholder
_FAILOVER = re.compile(r";(?=\w+://)")  # Kombu takes several brokers, separated by semicolons


class BadSetting(ValueError):
    """`at_once is 0; it is 1 to 10000`. Values that may hold a password are not quoted."""


def gather(
    names: Mapping[str, str],
    *,
    options: Mapping[str, object],
    environ: Mapping[str, str],
    file: Path | None = None,
) -> dict[str, Any]:
    """What is given, by name; a value that is empty counts as not given. Raises BadSetting.

    names: all that may stand in the file. Scalars of the file and of the environment are text.
    """
    found = {} if file is None else _read(file, names)
    found |= {name: environ[name.upper()] for name in names if environ.get(name.upper())}
    found |= {name: value for name, value in options.items() if name in names and value not in (None, "", ())}
    return found


def count(values: Mapping[str, Any], name: str, default: int, least: int, most: int) -> int:
    """Raises BadSetting."""
    given = values.get(name, default)
    value = whole(given)
    if value is None or not least <= value <= most:
        raise BadSetting(f"{name} is {given!r}; it is a whole number, {least} to {most}")
    return value


def seconds(values: Mapping[str, Any], name: str, default: float, least: float, most: float) -> float:
    """Raises BadSetting."""
    given = values.get(name, default)
    value = number(given)
    if value is None or not least <= value <= most:
        raise BadSetting(f"{name} is {given!r}; it is a number of seconds, {least:g} to {most:g}")
    return float(value)


def yes_or_no(values: Mapping[str, Any], name: str, default: bool) -> bool:
    """Raises BadSetting."""
    given = values.get(name, default)
    value = bool(int(given)) if given in ("0", "1") else truth(given)
    if value is None:
        raise BadSetting(f"{name} is {given!r}; it is true or false")
    return value


def text(values: Mapping[str, Any], name: str, default: str = "") -> str:
    """Raises BadSetting."""
    value = values.get(name, default)
    if not isinstance(value, str | Path):
        raise BadSetting(f"{name} is a list or a mapping; it is a text")
    return str(value).strip()


def state_folder(environ: Mapping[str, str], service: str) -> Path:
    """Where a service keeps what it has to remember, beside the data of `lockd serve`. Raises BadSetting."""
    data = environ.get("XDG_DATA_HOME", "")
    if Path(data).is_absolute():
        return Path(data) / "lockd" / service
    home = environ.get("HOME", "")
    if not home:
        raise BadSetting("neither XDG_DATA_HOME nor HOME is set, so that there is no folder for the state")
    return Path(home) / ".local" / "share" / "lockd" / service


@dataclass(frozen=True, slots=True, kw_only=True)
class Lockd:
    """Where lockd is, and who we are there. What is not given here is taken as every LockdClient takes it."""

    endpoints: tuple[str, ...] | None = None
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    token_file: str | None = None

    def given(self) -> dict[str, Any]:
        """As arguments of LockdClient and of AsyncLockdClient."""
        return {name: value for name in self.__slots__ if (value := getattr(self, name)) is not None}

    def client(self) -> LockdClient:
        """Raises InvalidArgument."""
        return LockdClient(**self.given())

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> "Lockd":
        """Raises BadSetting."""
        listed = values.get("lockd_endpoints", "")
        endpoints = listed.split(",") if isinstance(listed, str) else listed
        files = {name: text(values, f"lockd_{name}") or None for name in ("cacert", "cert", "key", "token_file")}
        return cls(endpoints=tuple(str(each).strip() for each in endpoints if str(each).strip()) or None, **files)


@dataclass(frozen=True, slots=True, kw_only=True)
class Smtp:
    """How the connection to the mail server is secured and authenticated.

    An empty `security` means opportunistic STARTTLS (RFC 7435): encrypt if the server offers it, and verify nothing.
    """

    security: str = ""
    cacert: str = ""
    user: str = ""
    password_file: str = ""

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> "Smtp":
        """Reads and validates the smtp_* settings. Raises BadSetting."""
        security = text(values, "smtp_security").lower()
        cacert, user, password_file = (text(values, f"smtp_{name}") for name in ("cacert", "user", "password_file"))
        if security not in ("", "starttls", "tls", "none"):
            raise BadSetting(f"smtp_security is {security!r}; it must be starttls, tls or none")
        if bool(user) != bool(password_file):
            raise BadSetting("smtp_user and smtp_password_file must be set together")
        if user and security == "none":
            raise BadSetting("smtp_security is none, so the password would be sent in clear text; use starttls or tls")
        for name, path in (("smtp_cacert", cacert), ("smtp_password_file", password_file)):
            if path and not (os.path.isfile(path) and os.access(path, os.R_OK)):
                raise BadSetting(f"{name} does not name a readable file")
        security = security or ("starttls" if user or cacert else "")
        return cls(security=security, cacert=cacert, user=user, password_file=password_file)


@dataclass(frozen=True, slots=True, kw_only=True)
class Common:
    """What both services are told. jobs_uri and broker_uri may hold passwords. at_once: 0 leaves it to the workflow."""

    jobs_uri: str = field(repr=False)
    broker_uri: str = field(default="", repr=False)
    at_once: int = 0
    outage_max: float = 86_400.0
    report_server: str = field(default="", repr=False)
    report_exchange: str = "report_exchange"
    smtp_server: str = ""
    mail_from: str = ""
    smtp: Smtp = Smtp()
    lockd: Lockd = Lockd()

    @classmethod
    def of(cls, values: Mapping[str, Any], folder: Path) -> "Common":
        """folder: for the state, where jobs_uri names no other place. Raises BadSetting."""
        return cls(
            jobs_uri=text(values, "jobs_uri") or f"sqlite:///{folder.absolute()}/jobs.db",
            broker_uri=";".join(map(encoded, _FAILOVER.split(text(values, "broker_uri")))),
            at_once=count(values, "at_once", 0, 0, 10_000),
            outage_max=seconds(values, "outage_max", 86_400, 0, 30 * 86_400),
            report_server=";".join(map(encoded, _FAILOVER.split(text(values, "report_server")))),
            report_exchange=text(values, "report_exchange", "report_exchange"),
            smtp_server=text(values, "smtp_server"),
            mail_from=text(values, "mail_from"),
            smtp=Smtp.of(values),
            lockd=Lockd.of(values),
        )


def _read(path: Path, names: Mapping[str, str]) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            content = saved.text(file.read())
        found = load(content) or {}
    except OSError as error:
        raise BadSetting(f"{path}: {error.strerror}") from error
    except saved.BadFile as error:
        raise BadSetting(f"{path} {error}") from None
    if not isinstance(found, dict):
        raise BadSetting(f"{path} has no lines such as `staging_uri: mysql://...`")
    for name in found:
        if name not in names:
            near = difflib.get_close_matches(str(name), names, n=1)
            raise BadSetting(f"{path}: {name} is not known; " + (f"did you mean {near[0]}?" if near else _known(names)))
    if mode & (stat.S_IROTH | stat.S_IWOTH) and (_PASSWORD.search(content) or has_password(found)):
        raise BadSetting(
            f"{path} has a password and is open to every user (mode {mode:04o}); {saved.how_to_close(path)}"
        )
    return {name: value for name, value in found.items() if value not in (None, "")}


def _known(names: Mapping[str, str]) -> str:
    return f"known are {', '.join(sorted(names))}"
