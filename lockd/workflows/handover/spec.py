"""Interprets the stored spec of a handover for its steps, without any I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from lockd.workflows.databases import Address
from lockd.workflows.handover.names import DatabaseName
from lockd.workflows.handover.settings import Settings


@dataclass(frozen=True, slots=True)
class Plan:
    """The databases that one handover reads and writes.

    `dispatch` is an additional target that gets a copy, if any. `has_metadata` is False for GRCh37 databases, for which
    no metadata are loaded.
    """

    source: Address
    target: Address
    name: DatabaseName
    has_metadata: bool
    dispatch: Address | None
    prefixes: tuple[str, ...] = ()
    """The prefixes of the submitter's lockd token, if it has any."""
    drop_unreadable: bool = False
    """Whether a target may lack the views, routines, triggers and events that the source's user may not read."""
    allowed_divisions: tuple[str, ...] = ()
    """The service's setting, if a locked database kept the submission from checking it."""

    @classmethod
    def of(cls, settings: Settings, spec: Mapping[str, Any]) -> Plan:
        source, target = Address.parse(spec["src_uri"], "src_uri"), Address.parse(spec["tgt_uri"], "tgt_uri")
        name = DatabaseName.parse(source.name)
        has_metadata = not spec["GRCh37"]
        location = settings.dispatch.get(name.type) if has_metadata else None
        if not has_species_to_dispatch(settings, spec, name):
            location = None
        dispatch = (
            location.with_name(source.name, like=source) if location and location.engine == source.engine else None
        )
        if dispatch and dispatch.resource in (source.resource, target.resource):
            dispatch = None  # that database is already the source or the target
        prefixes, drop_unreadable = tuple(spec.get("prefixes", ())), spec.get("drop_unreadable", False)
        divisions = tuple(spec.get("allowed_divisions", ()))
        return cls(source, target, name, has_metadata, dispatch, prefixes, drop_unreadable, divisions)

    @property
    def targets(self) -> tuple[Address, ...]:
        """The databases that get a copy: the target, and the dispatch target if there is one."""
        return (self.target, self.dispatch) if self.dispatch else (self.target,)

    @property
    def locks(self) -> tuple[str, ...]:
        """The names of the locks on the source and the targets."""
        return tuple(location.resource for location in (self.source, self.target, self.dispatch) if location)


def has_species_to_dispatch(settings: Settings, spec: Mapping[str, Any], name: DatabaseName) -> bool:
    """Returns whether the setting dispatch_species includes a database, by its name or by a species in it."""
    species = {name.species, *spec.get("dispatch_species", ())}
    return not settings.dispatch_species or not species.isdisjoint(settings.dispatch_species)
