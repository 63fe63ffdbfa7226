"""Keeps a handover from replacing anything but an earlier copy of the same database.

A target is compared with the source by its table `meta` and by its name. What the source contains may agree with
either, so that a handover can correct a wrong value in the target's `meta`. A renamed copy also goes by the name of its
last source, but only as far as its `meta` agrees, because someone may have put another database in its place.

A source whose name contradicts its `meta` could be either of two databases, so it replaces only its own earlier copy.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from lockd.workflows.databases import Address, connected, exists, metadata
from lockd.workflows.databases.mysql.schema import read_schema
from lockd.workflows.handover.contents import own_tables
from lockd.workflows.handover.names import BadName, DatabaseName
from lockd.workflows.handover.settings import Settings
from lockd.workflows.steps import Failed

_SPECIES, _TYPE, _RELEASE, _ASSEMBLY = "species.production_name", "schema_type", "schema_version", "assembly.default"
_META = f"SELECT meta_key, meta_value FROM meta WHERE meta_key IN {(_SPECIES, _TYPE, _RELEASE, _ASSEMBLY)}"  # noqa: S608 - constants
_WITH_CORE_SCHEMA = ("rnaseq", "cdna", "otherfeatures", "ancestral")
_NUMBERED_ASSEMBLIES = {"homo_sapiens": r"grch(\d+)", "mus_musculus": r"grcm(\d+)"}  # Names end in their number.
_GRCH37 = "SELECT 1 FROM genome_db WHERE name = 'homo_sapiens' AND assembly = 'GRCh37'"


@dataclass(frozen=True, slots=True)
class _Content:
    """Contains what a database says about itself. It is empty if the database cannot be read."""

    tables: frozenset[str] = frozenset()
    meta: Mapping[str, set[str]] = field(default_factory=dict)
    compares_grch37: bool | None = None

    def __getitem__(self, key: str) -> set[str]:
        return self.meta.get(key, set())


def check_same_database(settings: Settings, source: Address, target: Address) -> None:
    """Checks that the target is missing, empty or an earlier copy of the source's database, and raises Failed if not.

    Raises TryAgain if a database is unreachable or locked.
    """
    if not exists(target):
        return
    unreadable = ""
    try:
        old = _read(target)
        if not old.tables and not _has_objects(target):
            return
    except Failed as error:  # A damaged copy may be replaced, but only its name can show what it was.
        old, unreadable = _Content(), f" and cannot be read ({error})"
    new = _read(source)
    if difference := _objection(settings, source, target, new, old):
        raise Failed(
            f"{source} must not replace {target}, which {difference}{unreadable}."
            " Choose another target, or drop that one first"
        )
    found = _contradictions(_parsed(source.name), new) - _contradictions(_parsed(target.name), old)
    if found and (found := found - _contradictions(_last_source(settings, target), old)):
        raise Failed(
            f"{source} must not replace {target}, because its name contradicts its table meta, which has {min(found)}."
            " Rename the source, or correct its meta"
        )


def contradiction(new: Address, old: Address) -> str:
    """Returns a value in a database's meta that contradicts its name, unless the one it supersedes has the same fault.

    The result is empty if there is none. Raises Failed, TryAgain.
    """
    ours, theirs = (_contradictions(_parsed(each.name), _read(each)) for each in (new, old))
    return min(ours - theirs, default="")


def compares_grch37(database: Address) -> bool:
    """Returns whether a compara database has the human assembly GRCh37. Raises Failed, TryAgain."""
    return bool(_read(database).compares_grch37)


def _objection(settings: Settings, source: Address, target: Address, new: _Content, old: _Content) -> str:
    """Says why the target is another database than the source, or returns ""."""
    if target.name != source.name and old.tables and not old.tables & new.tables:
        return "has none of its tables"
    name, own_name = DatabaseName.parse(source.name), _parsed(target.name)
    by_own_name = _difference(name, new, own_name, old)
    if own_name and not by_own_name:
        return ""
    if last_source := _last_source(settings, target):
        return _difference(name, new, None, old) or _difference(name, new, last_source, old)
    if own_name or old[_SPECIES] or old[_TYPE] or (old[_RELEASE] and old.tables <= new.tables):
        return by_own_name
    return "is not recognisable as an Ensembl database"


def _contradictions(name: DatabaseName | None, content: _Content) -> set[str]:
    """Returns the keys and values in a database's meta that rule out this name."""
    if name is None:
        return set()
    species = f"_{name.species.lower()}_"  # The name of a personal copy has further words.
    numbers = {
        int(match[1])
        for known, pattern in _NUMBERED_ASSEMBLIES.items()
        for value in content[_ASSEMBLY]
        if species.endswith(f"_{known}_") and (match := re.match(pattern, value))
    }
    agrees = {
        _SPECIES: not _has_one_species(name)
        or any(f"_{s}_" in species or species in f"_{s}_" for s in content[_SPECIES]),
        _TYPE: not content[_TYPE].isdisjoint(_schema_types(name)),
        _RELEASE: str(name.release) in content[_RELEASE],
        _ASSEMBLY: not numbers or int(name.assembly) in numbers,
    }
    return {f"the {key} {value}" for key, does_agree in agrees.items() if not does_agree for value in content[key]}


def _schema_types(name: DatabaseName) -> set[str]:
    return {name.type, "core"} if name.type in _WITH_CORE_SCHEMA else {name.type}


def _last_source(settings: Settings, target: Address) -> DatabaseName | None:
    return _parsed(metadata.source_name(settings.metadata_store, target))


def _parsed(name: str) -> DatabaseName | None:
    try:
        return DatabaseName.parse(name)
    except BadName:
        return None


def _difference(name: DatabaseName, new: _Content, old_name: DatabaseName | None, old: _Content) -> str:
    """Compares the source with the target's content and, if there is one, with a name for the target."""
    if old_name and old_name.type != name.type:
        return f"is of type {old_name.type}"
    if not _agrees(new[_TYPE], old[_TYPE], _schema_types(name) if old_name else set()):
        return f"has the schema_type {min(old[_TYPE])}"
    if species := _other_species(name, new[_SPECIES], old_name, old[_SPECIES]):
        return f"belongs to {species}"
    named = str(old_name.release) if old_name else ""
    releases = old[_RELEASE] or {named} - {""}
    if not _agrees(new[_RELEASE] or {str(name.release)}, releases, {named}):
        return f"belongs to release {min(releases)}"
    was_grch37 = _is_grch37(old_name, old)
    if was_grch37 not in (None, bool(_is_grch37(name, new))):
        return f"is {'' if was_grch37 else 'not '}for the human assembly GRCh37 (see the setting secondary_staging_uri)"
    return ""


def _agrees(new: set[str], old: set[str], named: set[str]) -> bool:
    """Returns whether the source has a value that the target has or is named for, or one of them has no value."""
    return not new or not old or not new.isdisjoint(old | named)


def _other_species(name: DatabaseName, new: set[str], old_name: DatabaseName | None, old: set[str]) -> str:
    """Returns the target's species, collection or division if it is not the source's, and otherwise ""."""
    named = _subject(old_name) if old_name else ""
    if old_name and not (_has_one_species(name) and _has_one_species(old_name)):
        new, old = set(), set()  # The members of a collection change, and two collections may share some.
    if _has_one_species(name) and len(old) > 1 and not old_name:
        return min(old - new, default="")
    if new and old:
        return "" if _agrees(new, old, {named}) else min(old)
    ours, theirs = new or {_subject(name)}, {*old, named} - {""}
    # The name of a personal copy starts with that of its owner.
    is_same = any(f"_{a}".endswith(f"_{b}") or f"_{b}".endswith(f"_{a}") for a in ours for b in theirs)
    return "" if is_same else min(old, default=named)


def _has_one_species(name: DatabaseName) -> bool:
    return bool(name.species) and not name.is_collection


def _subject(name: DatabaseName) -> str:
    return name.species.lower() or name.division + (" (homology)" if "_homology_" in name.text else "")


def _is_grch37(name: DatabaseName | None, content: _Content) -> bool | None:
    """Returns whether a database is for GRCh37, or None if nothing shows that."""
    if name and f"_{name.species}".endswith("_homo_sapiens"):
        return name.assembly == "37"
    if content[_ASSEMBLY]:
        return "grch37" in content[_ASSEMBLY]
    if name and name.species:
        return name.assembly == "37" and "homo_sapiens" in content[_SPECIES]
    return content.compares_grch37


def _has_objects(database: Address) -> bool:
    """Returns whether a database that has no ordinary table has virtual ones, views, routines or events."""
    if database.engine == "mysql":
        return bool(read_schema(database).objects)
    with connected(database) as connection:
        return bool(connection.exec_driver_sql("SELECT 1 FROM sqlite_master WHERE rootpage = 0").first())


def _read(database: Address) -> _Content:
    names = own_tables(database).ordinary
    meta: dict[str, set[str]] = {}
    with connected(database) as connection:
        for key, value in connection.exec_driver_sql(_META) if "meta" in names else ():
            if value:
                meta.setdefault(key, set()).add(str(value).lower())
        has_grch37 = bool(connection.exec_driver_sql(_GRCH37).first()) if "genome_db" in names else None
    return _Content(names, meta, has_grch37)
