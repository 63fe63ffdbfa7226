"""The settings that only the handover service has. All of them are optional."""

import os
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from lockd.workflows.credentials import ServiceCredentials
from lockd.workflows.databases import Address, BadAddress, datachecks
from lockd.workflows.databases.preflight import DEFAULT_THREADS, CopyOptions
from lockd.workflows.handover.names import SPECIES_TYPES, TYPES
from lockd.workflows.passwords import encode_credentials
from lockd.workflows.settings import BadSetting, get_int, get_list, get_seconds, get_text

NAMES: Final[Mapping[str, str]] = {
    "ens_release": "release being handed over, such as 100 (default: the release in the database's name)",
    "staging_uri": (
        "default target server or directory: mysql://USER:PASSWORD@HOST:PORT/ or sqlite:////FOLDER/ "
        "(default: none, so each handover must name its target)"
    ),
    "secondary_staging_uri": "default target for bacteria and the human assembly GRCh37 (default: staging_uri)",
    "allowed_database_types": "accepted database types, separated by commas (default: all)",
    "allowed_divisions": "accepted divisions, such as vertebrates,plants (default: all)",
    "allowed_sources": "allowed source servers and directories: mysql://HOST:PORT/,sqlite:////FOLDER/ (default: any)",
    "allowed_targets": "allowed target servers and directories, besides those for staging and dispatch (default: any)",
    "dc_uri": "datacheck service, http://HOST:PORT/, or a file with datachecks (default: no datachecks are run)",
    "copy_uri": "database copy service, http://HOST/api/dbcopy/requestjob (default: lockd copies)",
    "copy_threads": "how many tables of a MySQL or MariaDB database are checksummed or copied at once (default: 4)",
    "copies_per_server": "how many copies may read from or write to one server or folder at once (default: no limit)",
    "copy_definer": (
        "account on the target server, USER@HOST, that copied views, routines, triggers and events run as "
        "(default: usually the target's user; see docs/workflows/copying.md)"
    ),
    "meta_uri": (
        "metadata service, http://HOST:PORT/, or the database that stores the metadata "
        "(default: the job database if it is on MySQL or MariaDB, or else metadata.db in the data directory)"
    ),
    "event_uri": "event service, http://HOST:PORT/ (default: no events are sent)",
    "event_token_file": "file with the access token for the event service (default: this service's own lockd token)",
    "services_cacert": (
        "CA certificate file (PEM) for these services, besides the system's CAs and lockd_cacert (default: none)"
    ),
    "read_only_user": "MySQL user in the URIs sent to the datacheck and metadata services (default: the URI's user)",
    "dispatch_targets": (
        "additional targets by database type: core=mysql://USER:PASSWORD@HOST:PORT/,variation=... (default: none)"
    ),
    "dispatch_species": "species or collections to copy to dispatch_targets, separated by commas (default: all)",
    "copy_job_user": "user name under which jobs are submitted to the copy service (default: ensprod)",
    "production_email": "email address for the copy service's notifications (default: none)",
    "retry_wait": "longest interval between two polls of an Ensembl service, in seconds (default: 60)",
    "service_max": (
        "how long a job in an Ensembl service may take before the handover fails, in seconds "
        "(default: 259200, 72 hours)"
    ),
}
"""Maps the name of each setting of the handover service to its help text."""

RETRY_WAIT_S = 60.0
SERVICE_MAX_S = 72 * 3600.0
COPY_JOB_USER = "ensprod"
COPIES_PER_SERVER_MAX = 4096  # the size of lockd's largest semaphore
DIVISIONS = ("vertebrates", "plants", "metazoa", "fungi", "protists", "bacteria", "viruses", "pan")

LOCAL_METADATA_WARNING = (
    "meta_uri is not set, so metadata are stored in a local file; workers on several machines need a shared "
    "database, such as mysql://USER:PASSWORD@HOST/DATABASE"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The validated settings of the handover service.

    `datachecks`, `copies`, `metadata` and `events` are the URLs of Ensembl's services. If one of the first three is
    empty, lockd does that work itself, using `datachecks_file` (if set) and `metadata_store`. If `events` is empty, no
    events are sent.

    If `release` is None, each database's name determines it. Empty `divisions` or `dispatch_species` mean all.
    `dispatch` maps a database type to an additional target. `warnings` are logged at startup.
    """

    metadata_store: Address
    release: int | None = None
    staging: Address | None = None
    secondary_staging: Address | None = None
    types: Collection[str] = TYPES
    divisions: Collection[str] = ()
    datachecks: str = ""
    datachecks_file: str = ""
    is_worker: bool = False
    """Whether this process is a separate worker, whose datachecks may be out of date."""
    copies: str = ""
    copy_options: CopyOptions = field(default_factory=CopyOptions)
    copies_per_server: int = 0
    """The number of copies that may use one server or folder at once, or 0 for no limit."""
    metadata: str = ""
    events: str = ""
    dispatch: Mapping[str, Address] = field(default_factory=dict)
    dispatch_species: Collection[str] = ()
    copy_user: str = COPY_JOB_USER
    copy_email: str = ""
    retry_wait_s: float = RETRY_WAIT_S
    service_max_s: float = SERVICE_MAX_S
    warnings: tuple[str, ...] = ()
    sources: tuple[Address, ...] = ()
    """The servers and folders of allowed_sources. If there are none, any source is allowed."""
    targets: tuple[Address, ...] = ()
    """The servers and folders of allowed_targets. If there are none, any target is allowed."""
    job_store: Address | None = None
    """The job database, unless it is in PostgreSQL, which no handover can address."""
    read_only_user: str = ""
    credentials: ServiceCredentials = ServiceCredentials()

    def __post_init__(self) -> None:
        if self.is_worker and LOCAL_METADATA_WARNING in self.warnings:  # It would miss what others have handed over.
            raise BadSetting(
                "a worker must share the service's metadata database, which cannot be in PostgreSQL: "
                "give both the same meta_uri, such as mysql://USER:PASSWORD@HOST/DATABASE "
                "or, on one machine, sqlite:////FOLDER/metadata.db"
            )

    @property
    def known_locations(self) -> tuple[Address, ...]:
        """The servers and folders that are configured for staging and dispatch."""
        return tuple(filter(None, (self.staging, self.secondary_staging, *self.dispatch.values())))

    @property
    def own_state(self) -> tuple[Address, ...]:
        """The databases in which the service keeps its own state."""
        return tuple(store for store in (self.job_store, self.metadata_store) if store)

    @classmethod
    def of(cls, values: Mapping[str, Any], folder: Path) -> Settings:
        """Reads and validates the settings. Raises BadSetting or BadAddress.

        `folder` holds lockd's own metadata database, unless meta_uri or jobs_uri names another one.
        """
        checks, metadata = get_text(values, "dc_uri"), get_text(values, "meta_uri")
        shares_jobs = get_text(values, "jobs_uri").startswith("postgres")
        settings = cls(
            release=get_int(values, "ens_release", 0, 1, 999_999) if values.get("ens_release") else None,
            staging=_location(values, "staging_uri"),
            secondary_staging=_location(values, "secondary_staging_uri") or _location(values, "staging_uri"),
            types=_types(values),
            divisions=tuple(map(_division, _names(values, "allowed_divisions", "vertebrates,plants"))),
            datachecks=_url(checks, "dc_uri") if _is_url(checks) else "",
            datachecks_file="" if _is_url(checks) else _datachecks(checks),
            copies=_url(get_text(values, "copy_uri"), "copy_uri"),
            copy_options=_copy_options(values),
            copies_per_server=get_int(values, "copies_per_server", 0, 0, COPIES_PER_SERVER_MAX),
            metadata=_url(metadata, "meta_uri") if _is_url(metadata) else "",
            metadata_store=_metadata_store("" if _is_url(metadata) else metadata, get_text(values, "jobs_uri"), folder),
            events=_url(get_text(values, "event_uri"), "event_uri"),
            sources=_allowed_locations(values, "allowed_sources"),
            targets=_allowed_locations(values, "allowed_targets"),
            job_store=_job_store(get_text(values, "jobs_uri"), folder),
            read_only_user=get_text(values, "read_only_user"),
            credentials=ServiceCredentials.of(values),
            dispatch=_dispatch(values),
            dispatch_species=_names(values, "dispatch_species", "homo_sapiens,mus_musculus"),
            copy_user=get_text(values, "copy_job_user", COPY_JOB_USER),
            copy_email=get_text(values, "production_email"),
            retry_wait_s=get_seconds(values, "retry_wait", RETRY_WAIT_S, 0.1, 3600),
            warnings=(LOCAL_METADATA_WARNING,) if shares_jobs and not metadata else (),
            service_max_s=get_seconds(values, "service_max", SERVICE_MAX_S, 60, 10 * 86_400),
        )
        return replace(settings, warnings=(*settings.warnings, *_unlikely_to_apply(settings)))


def _unlikely_to_apply(settings: Settings) -> Iterator[str]:
    """Describes the values that are valid, but that no handover is likely to match."""
    for division in sorted(set(settings.divisions) - set(DIVISIONS)):
        yield f"allowed_divisions has {division}, which is none of Ensembl's divisions: {', '.join(DIVISIONS)}"
    for species in settings.dispatch_species:
        if species != species.lower() or "_" not in species or set(species.split("_")) & set(SPECIES_TYPES):
            yield f"dispatch_species has {species}, but database names start with a species such as homo_sapiens"
    for of_type, location in settings.dispatch.items():
        if of_type not in settings.types:
            yield f"dispatch_targets has {of_type}, which allowed_database_types excludes"
        if settings.staging and settings.staging.engine != location.engine:
            yield f"dispatch_targets has another engine for {of_type} than staging_uri, whose databases will skip it"
    for name, locations in (("allowed_sources", settings.sources), ("allowed_targets", settings.targets)):
        for location in locations:
            if location.engine == "sqlite" and not os.path.isdir(location.path):
                yield f"{name} has {location}, which is not a folder on this machine"
    if settings.read_only_user and not (settings.datachecks or settings.metadata):
        yield "read_only_user has no effect, because neither dc_uri nor meta_uri is the URL of a service"


def _names(values: Mapping[str, Any], name: str, example: str) -> tuple[str, ...]:
    found = get_list(values, name)
    if bad := [entry for entry in found if not re.fullmatch(r"\w+", entry)]:
        raise BadSetting(f"{name} has {bad[0]!r}, which can never match; write names such as {example}")
    return found


def _division(name: str) -> str:
    """Returns a division as it is compared. A meta table spells it EnsemblPlants, so that is accepted too."""
    return name.lower().removeprefix("ensembl") or "vertebrates"


def _copy_options(values: Mapping[str, Any]) -> CopyOptions:
    definer = get_text(values, "copy_definer")
    if definer and not re.fullmatch(r"[^@'`\"\s]+@[^@'`\"\s]+", definer):
        raise BadSetting("copy_definer must have the form USER@HOST without quotes, such as handed_over@localhost")
    threads = get_int(values, "copy_threads", DEFAULT_THREADS, 1, 64)
    return CopyOptions(threads=threads, definer=definer, is_external=bool(get_text(values, "copy_uri")))


def _types(values: Mapping[str, Any]) -> tuple[str, ...]:
    found = get_list(values, "allowed_database_types")
    if unknown := set(found) - set(TYPES):
        raise BadSetting(f"allowed_database_types has {', '.join(sorted(unknown))}; the types are {', '.join(TYPES)}")
    return found or TYPES


def _location(values: Mapping[str, Any], name: str) -> Address | None:
    uri = get_text(values, name)
    return Address.of_location(uri, name) if uri else None


def _allowed_locations(values: Mapping[str, Any], name: str) -> tuple[Address, ...]:
    locations = tuple(Address.of_location(uri, name) for uri in get_list(values, name))
    if any(re.search(r"[*]|^%|%$", location.host) or "*" in location.path for location in locations):
        raise BadSetting(f"{name} has a wildcard, which can never match; list each server and folder")
    return locations


def _job_store(uri: str, folder: Path) -> Address | None:
    try:
        return Address.parse(encode_credentials(uri).partition("?")[0] or f"sqlite:///{folder.absolute()}/jobs.db")
    except BadAddress:
        return None


def _dispatch(values: Mapping[str, Any]) -> dict[str, Address]:
    value = values.get("dispatch_targets", {})
    if not isinstance(value, Mapping):
        value = dict(_pair(part) for part in get_list(values, "dispatch_targets"))
    # The keys are not quoted in the error, because a comma may have split a password.
    if not set(value) <= set(SPECIES_TYPES):
        raise BadSetting(
            f"dispatch_targets accepts the types {', '.join(SPECIES_TYPES)}; write a comma in a URI as %2C"
        )
    return {of_type: Address.of_location(uri, f"dispatch_targets, {of_type}") for of_type, uri in value.items()}


def _pair(part: str) -> tuple[str, str]:
    of_type, equals, uri = part.partition("=")
    if not equals:
        raise BadSetting(
            "dispatch_targets must have the form TYPE=URI,TYPE=URI, such as core=mysql://USER:PASSWORD@HOST/"
        )
    return of_type.strip(), uri.strip()


def _metadata_store(uri: str, jobs_uri: str, folder: Path) -> Address:
    """Returns the database for lockd's own metadata.

    Workers on several machines must share it, so it defaults to the job database if that is on MySQL or MariaDB.
    """
    if not uri and jobs_uri.startswith(("mysql", "mariadb")):
        return Address.of(jobs_uri, "jobs_uri")
    return Address.of(uri or f"sqlite:///{folder.absolute()}/metadata.db", "meta_uri")


def _datachecks(path: str) -> str:
    """Validates the datacheck file and returns its absolute path. Each handover reads it again, so it may be edited."""
    if path:
        try:
            datachecks.read(path)
        except datachecks.BadDatachecks as error:
            raise BadSetting(f"dc_uri: {error}") from None
        path = str(Path(path).absolute())
    return path


def _is_url(uri: str) -> bool:
    return uri.lower().startswith(("http://", "https://"))


def _url(uri: str, name: str) -> str:
    """Validates a service's URL and returns it without trailing slashes. An empty one is returned unchanged."""
    if not uri:
        return ""
    uri = encode_credentials(uri)
    try:
        parts = urlsplit(uri)
        fits = _is_url(uri) and bool(parts.hostname) and (parts.port or 1) > 0 and not re.search(r"[\s?#]", uri)
    except ValueError:
        fits = False
    if not fits:
        raise BadSetting(f"{name} must have the form http://HOST:PORT/PATH")
    return uri.rstrip("/")
