"""Records each handed-over database with its release, species and assembly, and finds those that it supersedes."""

import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

from sqlalchemy import Connection, insert, select, update

from lockd.workflows.databases import announcements, genomes
from lockd.workflows.databases.address import Address
from lockd.workflows.databases.announcements import Announcement
from lockd.workflows.databases.connections import connected, exists, tables
from lockd.workflows.databases.metadata_store import GENOMES, LOADS, remove_load, writing

_NUMBERS = re.compile(r"(_\d+)+$")


class Loaded(NamedTuple):
    """The result of recording a handover: the events to send, in order, and the databases that it supersedes.

    Each event has the fields type, genome, database and release.
    """

    events: Sequence[Mapping[str, Any]]
    supersedes: Sequence[str]


def load(
    store: Address,
    database: Address,
    *,
    token: str,
    release: int,
    contact: str = "",
    comment: str = "",
    source: Address | None = None,
    content: str | None = None,
) -> Loaded:
    """Records a handover of `database`, and returns its events. Repeating it with the same `token` replaces the record.

    The database type comes from the name of `source`, whatever the copy is called. For each species, a core database
    produces `new_genome` and `new_assembly` if the species is new, `new_assembly` or `new_genebuild` if that has
    changed, and `other` if neither has. Other types always produce `other`.

    With `content`, a hash of the database, the events are also stored as an announcement, in the same transaction.

    Raises Failed or TryAgain.
    """
    called = (source or database).name
    found, division = _read(database, called, with_details=True)
    family, type_ = family_of(database.name)[0], family_of(called)[1]
    with writing(store) as connection:
        is_reused = announcements.is_abandoned(connection, token)
        if is_reused:  # A deleted job had this ID. Its record stays until this handover has taken over its events.
            renamed = f"{token}/{connection.scalar(select(LOADS.c.load_id).where(LOADS.c.token == token))}"
            connection.execute(update(LOADS).where(LOADS.c.token == token).values(token=renamed))
        remove_load(connection, token)
        values = {
            "token": token,
            "loaded": datetime.now(UTC).replace(tzinfo=None, microsecond=0),
            "place": database.location.resource,
            "name": database.name,
            "family": family,
            "type": type_,
            "release": release,
            "division": division,
            "source": source.safe_uri if source else "",
            "contact": contact,
            "comment": comment,
        }
        id = connection.execute(insert(LOADS).values(values)).inserted_primary_key
        assert id is not None
        genomes.record(connection, id[0], found)
        supersedes = _superseded(connection, database)
        kinds = [(each, kind) for each in sorted(found) for kind in genomes.event_types(connection, id[0], each)]
        about = {"database": database.name, "release": release}
        events = [{"type": kind, "genome": species, **about} for species, kind in kinds]
        prefix = f"{token}.{id[0]}" if is_reused and content is not None else token
        announcements.set_contact(connection, prefix, contact)
        if content is not None:
            numbered = announcements.numbered(events, prefix, database)
            announcements.add(connection, id[0], Announcement(content, numbered, supersedes))
    return Loaded(events, supersedes)


def superseded(store: Address, database: Address, *, token: str | None = None) -> list[str]:
    """Returns the names of the databases on the same server, or in the same folder, that this one supersedes.

    A database is superseded if it was recorded before this one, both kept the names of their sources, the names differ
    only in their numbers, the release is the same, and this one holds all of its species. With `token`, nothing is
    returned unless that handover is the latest one recorded for `database`.

    Raises Failed or TryAgain.
    """
    with writing(store) as connection:
        return _superseded(connection, database, token)


def would_supersede(store: Address, target: Address, source: Address, release: int) -> list[str]:
    """Returns what superseded() would return after a handover of source to target. Raises Failed, TryAgain."""
    if target.name != source.name or not exists(store) or LOADS.name not in tables(store):
        return []
    species = set(_read(source, source.name)[0])
    with connected(store) as connection:
        return [row.name for row in _related(connection, target, release, species)]


def source_name(store: Address, database: Address) -> str:
    """Returns the name of the source that was last handed over to a database, or "". Raises Failed, TryAgain."""
    if not exists(store) or LOADS.name not in tables(store):
        return ""
    with connected(store) as connection:
        latest = _latest(connection, database).get(database.name)
    return Path(latest.source).stem if latest and latest.dropped is None else ""


def other_assemblies(store: Address, target: Address, content: Address | None, release: int) -> list[str]:
    """Returns the databases that the target would supersede or be superseded by, depending on which came later.

    The target's species are read from `content`. If that is None or gone, any species match.
    Raises Failed or TryAgain.
    """
    species = set(_read(content, target.name)[0]) if content and exists(content) else set()
    with writing(store) as connection:
        siblings = _siblings(connection, target, release)
    return [row.name for row, theirs in siblings if theirs <= species or species <= theirs]


def place_since(store: Address, name: str, token: str) -> str | None:
    """Returns a server or folder that has got a database of this name since the handover `token` was recorded.

    Raises Failed or TryAgain.
    """
    own = select(LOADS.c.load_id).where(LOADS.c.token == token).scalar_subquery()
    query = select(LOADS.c.place).where(LOADS.c.name == name, LOADS.c.load_id > own, LOADS.c.dropped.is_(None))
    with connected(store) as connection:
        place: str | None = connection.scalar(query)
    return place


def is_as_recorded(store: Address, database: Address) -> bool:
    """Returns True if a database still holds the genomes of its latest handover. Raises Failed, TryAgain."""
    found = _read(database, database.name)[0]
    with connected(store) as connection:
        latest = _latest(connection, database).get(database.name)
        rows = connection.execute(select(GENOMES).where(GENOMES.c.load_id == latest.load_id)) if latest else ()
        recorded = {row.species: (row.assembly, row.genebuild) for row in rows}
    return recorded == {species: (genome.assembly, genome.genebuild) for species, genome in found.items()}


def forget(store: Address, database: Address) -> None:
    """Marks a database as dropped. Its records stay, because the next handover is compared with them.

    Raises Failed or TryAgain.
    """
    with writing(store) as connection:
        gone = datetime.now(UTC).replace(tzinfo=None, microsecond=0)
        connection.execute(update(LOADS).where(_is_of(database), LOADS.c.dropped.is_(None)).values(dropped=gone))


def withdraw(store: Address, token: str) -> None:
    """Removes the record of a handover that was rolled back, if there is one. Raises Failed or TryAgain."""
    with writing(store) as connection:
        if not announcements.is_abandoned(connection, token):  # That is the record of a deleted job with the same ID.
            remove_load(connection, token)


def family_of(name: str) -> tuple[str, str]:
    """Returns a database's family, which is its name without the release and assembly numbers, and its type."""
    family = _NUMBERS.sub("", name)
    words = family.split("_")
    return family, words[1] if words[0] == "ensembl" and len(words) > 1 else words[-1]


def _read(database: Address, called: str, *, with_details: bool = False) -> tuple[dict[str, genomes.Genome], str]:
    """Returns a database's genomes and division. If it names no species, as in compara, the name `called` does."""
    family, type_ = family_of(called)
    return genomes.read(database, family.removesuffix(f"_{type_}"), with_details=with_details)


def _superseded(connection: Connection, database: Address, token: str | None = None) -> list[str]:
    own = _latest(connection, database).get(database.name)
    if own is None or token not in (None, own.token) or not _is_in_place(own, database):
        return []
    species = genomes.species_of(connection, own.load_id)
    return [row.name for row in _related(connection, database, own.release, species) if row.load_id < own.load_id]


def _related(connection: Connection, database: Address, release: int, species: set[str]) -> list[Any]:
    """Returns the records of other databases of the same family and release whose species are all among these."""
    return [row for row, theirs in _siblings(connection, database, release) if theirs <= species]


def _siblings(connection: Connection, database: Address, release: int) -> list[tuple[Any, set[str]]]:
    """Returns the record and the species of each other database of the same family and release."""
    return [
        (row, genomes.species_of(connection, row.load_id))
        for name, row in sorted(_latest(connection, database).items())
        if name != database.name
        and (row.family, row.release) == (family_of(database.name)[0], release)
        and _is_in_place(row, database)
    ]


def _latest(connection: Connection, database: Address) -> dict[str, Any]:
    """Returns the latest record for each name of the database's family on its server or in its folder."""
    place, family = database.location.resource, family_of(database.name)[0]
    query = select(LOADS).where(LOADS.c.place == place, LOADS.c.family == family).order_by(LOADS.c.load_id)
    return {row.name: row for row in connection.execute(query) if row.place == place}  # MySQL's = ignores case


def _is_in_place(row: Any, sibling: Address) -> bool:
    """Returns True if a recorded database has not been dropped, and has the name of its source.

    A name chosen by a caller, such as copy_1, says nothing about the content. For SQLite the file's ending counts too.
    """
    if row.dropped is not None:
        return False
    source_name = str(row.source).rpartition("/")[2]
    return not source_name or source_name == row.name + Path(sibling.path).suffix


def _is_of(database: Address) -> Any:
    return (LOADS.c.place == database.location.resource) & (LOADS.c.name == database.name)
