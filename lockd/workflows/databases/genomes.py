"""Reads the genomes that a database contains, and compares them with those of earlier handovers."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import structlog
from sqlalchemy import Connection, delete, insert, select, text

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import connected, tables
from lockd.workflows.databases.metadata_store import GENOME_DETAILS, GENOMES, LOADS, has_details
from lockd.workflows.databases.mysql.connection import COPY_SETTINGS

log = structlog.get_logger("lockd.workflows")

_SPECIES = "species.production_name"
_DIVISION = "species.division"
_ASSEMBLY = ("assembly.accession", "assembly.default", "assembly.name")  # the first key that exists is used
_GENEBUILD = ("genebuild.last_geneset_update", "genebuild.version", "genebuild.start_date")
_SEQUENCE_COLUMNS = {
    "seq_region": {"seq_region_id", "coord_system_id", "length"},
    "coord_system": {"coord_system_id", "species_id"},
    "seq_region_attrib": {"seq_region_id", "attrib_type_id"},
    "attrib_type": {"attrib_type_id", "code"},
}
_BASE_COUNTS = text(
    "SELECT coord_system.species_id, SUM(seq_region.length) FROM seq_region JOIN coord_system USING (coord_system_id)"
    " JOIN seq_region_attrib USING (seq_region_id) JOIN attrib_type USING (attrib_type_id)"
    " WHERE attrib_type.code = 'toplevel' GROUP BY coord_system.species_id"
)


class Details(NamedTuple):
    """Contains the values that Ensembl's metadata updater compares."""

    assembly_default: str
    assembly_name: str
    base_count: int
    genebuild_version: str


@dataclass(frozen=True, slots=True)
class Genome:
    """Describes one species in a database. Releases up to 0.12 recorded no `details`."""

    assembly: str
    genebuild: str
    details: Details | None

    def change_from(self, old: Genome) -> str:
        """Returns the type of the event for the difference. A value that was not recorded counts as unchanged."""
        changed = set()
        if self.details and old.details:
            changed = {name for name, _ in self.details._asdict().items() - old.details._asdict().items()}
        if self.assembly != old.assembly or changed - {"genebuild_version"}:
            return "new_assembly"
        return "new_genebuild" if self.genebuild != old.genebuild or changed else "other"


def read(database: Address, default_species: str, *, with_details: bool) -> tuple[dict[str, Genome], str]:
    """Returns a database's genomes by species, and its division. Raises Failed or TryAgain.

    Their details take a query over all sequences, so they are read only on request.
    """
    of: dict[object, dict[str, str]] = {}
    bases: Mapping[object, int] = {}
    names = tables(database)
    if "meta" in names:
        with connected(database) as connection:
            if database.engine == "mysql":
                connection.exec_driver_sql(COPY_SETTINGS)  # This lifts the server's limits on queries.
            rows = connection.execute(text("SELECT * FROM meta ORDER BY meta_id")).mappings().all()
            if with_details:
                bases = _base_counts(connection, names)
        for row in rows:
            of.setdefault(row.get("species_id"), {}).setdefault(str(row["meta_key"]), str(row["meta_value"]))
    common = of.get(None, {})
    merged = {id: common | values for id, values in of.items()}
    genome = partial(_genome, with_details=with_details)
    found = {values[_SPECIES]: genome(values, bases.get(id, 0)) for id, values in merged.items() if _SPECIES in values}
    divisions = (values[_DIVISION] for values in of.values() if _DIVISION in values)
    return found or {default_species: genome(common, 0)}, next(divisions, "")


def _base_counts(connection: Connection, table_names: Sequence[str]) -> dict[object, int]:
    """Returns the length of the top-level sequences by species ID, if the database has the columns for that."""
    for table, needed in _SEQUENCE_COLUMNS.items():
        # SQLAlchemy's inspector would quote names for the server's sql_mode, which this session has replaced.
        no_rows = select(text("*")).select_from(text(table)).limit(0)
        if table not in table_names or needed - set(connection.execute(no_rows).keys()):
            return {}
    return {id: int(count or 0) for id, count in connection.execute(_BASE_COUNTS)}


def _genome(values: Mapping[str, str], base_count: int, *, with_details: bool) -> Genome:
    def first(*keys: str) -> str:
        return next((values[key] for key in keys if key in values), "")

    version = first("genebuild.version", "genebuild.start_date")
    details = Details(first("assembly.default"), first("assembly.name"), base_count, version)
    return Genome(first(*_ASSEMBLY), first(*_GENEBUILD), details if with_details else None)


def record(connection: Connection, load_id: int, genomes: Mapping[str, Genome]) -> None:
    """Stores the genomes of a handover in the metadata database."""
    # An earlier release leaves the details of a handover that it withdraws, and MySQL 5.7 may reuse its number.
    is_stale = GENOME_DETAILS.c.load_id == load_id
    if not has_details(connection):
        log.warning(
            f"some new assemblies and gene sets go unnoticed until the user of meta_uri has the same privileges on "
            f"{GENOME_DETAILS.name} as on {GENOMES.name}"
        )
    elif connection.execute(select(GENOME_DETAILS).where(is_stale)).first():
        connection.execute(delete(GENOME_DETAILS).where(is_stale))
    for species, genome in genomes.items():
        key = {"load_id": load_id, "species": species}
        connection.execute(insert(GENOMES), {**key, "assembly": genome.assembly, "genebuild": genome.genebuild})
        if genome.details and has_details(connection):
            connection.execute(insert(GENOME_DETAILS), {**key, **genome.details._asdict()})


def recorded(connection: Connection, load_id: int, species: str) -> Genome:
    """Returns a genome as a handover has recorded it."""
    row = connection.execute(select(GENOMES).filter_by(load_id=load_id, species=species)).one()
    query = select(*GENOME_DETAILS.c[Details._fields]).filter_by(load_id=load_id, species=species)
    details = connection.execute(query).first() if has_details(connection) else None
    return Genome(row.assembly, row.genebuild, Details(*details) if details else None)


def species_of(connection: Connection, load_id: int) -> set[str]:
    return set(connection.scalars(select(GENOMES.c.species).where(GENOMES.c.load_id == load_id)))


def event_types(connection: Connection, load_id: int, species: str) -> list[str]:
    """Returns the types of the events that say how a recorded genome differs from its predecessor."""
    query = select(LOADS).join(GENOMES, GENOMES.c.load_id == LOADS.c.load_id)
    query = query.where(GENOMES.c.species == species, LOADS.c.type == "core")
    others = {load.load_id: load for load in connection.execute(query)}
    own = others.pop(load_id, None)
    if own and not others:
        return ["new_genome", "new_assembly"]
    if own and (before := _predecessor(own, list(others.values()))):
        return [recorded(connection, load_id, species).change_from(recorded(connection, before.load_id, species))]
    return ["other"]


def _predecessor(own: Any, others: Sequence[Any]) -> Any:
    """Returns the row in lockd_loads of the handover that this one follows, or None if all are of later releases.

    An earlier release counts at any target, because releases may alternate between staging servers.
    """
    usual = {(each.place, each.name) for each in (own, *others) if not _is_renamed(each)}

    def target_of(load: Any) -> tuple[str, str]:
        """Returns a handover's server or folder, with the name of its copy if only renamed copies have had it."""
        return load.place, "" if (load.place, load.name) in usual else load.name

    target = target_of(own)
    candidates = [each for each in others if each.release <= own.release]
    if any(target_of(each) == target for each in candidates):
        candidates = [each for each in candidates if each.release < own.release or target_of(each) == target]
    return max(candidates, key=lambda each: (each.release, target_of(each) == target, each.load_id), default=None)


def _is_renamed(load: Any) -> bool:
    return bool(load.source and Path(load.source).stem != load.name)
