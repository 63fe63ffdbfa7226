"""Keeps each handover's events in the metadata database until they have been sent.

A handover's events come from a comparison with the previous record, so a second attempt finds nothing new. It must
inherit the events of the first, whose job may have been deleted. An announcement is in one of three states:

    open         its handover is under way; a later one to the same target helps to send its events
    abandoned    its handover has failed or was cancelled; the next attempt takes its events and its place
    done         nothing is left to do

All functions that take a store raise Failed or TryAgain.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import pairwise
from typing import Any

from sqlalchemy import Connection, delete, exists, insert, select, update

from lockd.workflows.databases import genomes
from lockd.workflows.databases.address import Address
from lockd.workflows.databases.metadata_store import ANNOUNCEMENTS, EVENT_CONTACTS, LOADS, remove_load, writing

OPEN, ABANDONED, DONE = "open", "abandoned", "done"

_OTHER = "other"
_ORDER = {"new_genome": 0, "new_assembly": 1}


@dataclass(frozen=True, slots=True)
class Event:
    """An event for the event service, which ignores a repetition with the same fields."""

    type: str
    genome: str
    event_id: str
    database_uri: str
    is_sent: bool = False


@dataclass(frozen=True, slots=True)
class Announcement:
    """Lists what a handover has to do after its metadata step. `content` is a hash of its database, if it is known."""

    content: str
    events: Sequence[Event]
    superseded: Sequence[str]


@dataclass(slots=True)
class _Record:
    """A stored announcement, with the row of its handover in lockd_loads."""

    load: Any
    state: str
    announcement: Announcement

    def is_of(self, target: Address) -> bool:
        return bool((self.load.place, self.load.name) == (target.location.resource, target.name))

    def set_events(self, events: Iterable[Event]) -> None:
        self.announcement = replace(self.announcement, events=list(events))


def numbered(events: Iterable[Mapping[str, Any]], prefix: str, target: Address) -> list[Event]:
    """Gives each of a handover's events an ID that starts with `prefix`."""
    return [Event(each["type"], each["genome"], f"{prefix}-{n}", target.safe_uri) for n, each in enumerate(events)]


def set_contact(connection: Connection, prefix: str, contact: str) -> None:
    """Stores who is told if a process fails for one of the events that are numbered() with this prefix."""
    connection.execute(delete(EVENT_CONTACTS).where(EVENT_CONTACTS.c.prefix == prefix))
    if contact and "#" not in contact:  # The event service refuses events with text that eHive might evaluate.
        connection.execute(insert(EVENT_CONTACTS).values(prefix=prefix, contact=contact))


def body_of(store: Address, event: Event) -> dict[str, str]:
    """Returns the fields of an event as it is sent to the event service.

    They must not depend on which handover sends it, or a repetition would run again. So the contact is that of the
    handover that created the event, and there is none if an earlier release created it.
    """
    query = select(EVENT_CONTACTS.c.contact).where(EVENT_CONTACTS.c.prefix == event.event_id.rpartition("-")[0])
    with writing(store) as connection:
        contact = connection.scalar(query)
    body = {"type": event.type, "genome": event.genome, "event_id": event.event_id, "database_uri": event.database_uri}
    return body | {"contact": contact} if contact else body


def add(connection: Connection, load_id: int, announcement: Announcement, state: str = OPEN) -> None:
    """Stores the announcement of a load, in place of any that it has."""
    connection.execute(delete(ANNOUNCEMENTS).where(ANNOUNCEMENTS.c.load_id == load_id))
    values = {
        "content": announcement.content,
        "events": json.dumps([asdict(event) for event in announcement.events]),
        "superseded": json.dumps(list(announcement.superseded)),
    }
    connection.execute(insert(ANNOUNCEMENTS).values(load_id=load_id, state=state, **values))


def is_abandoned(connection: Connection, token: str) -> bool:
    return bool(connection.scalar(select(ANNOUNCEMENTS.c.state).where(_is_of(token))) == ABANDONED)


def events_of(store: Address, token: str) -> Sequence[Event]:
    """Returns the events in a handover's announcement. There are none once a later attempt has taken them over."""
    with writing(store) as connection:
        row = connection.execute(select(ANNOUNCEMENTS).where(_is_of(token))).first()
    return _parsed(row).events if row else ()


def record(store: Address, token: str, announcement: Announcement) -> None:
    """Stores the announcement of a recorded handover, unless it has one."""
    with writing(store) as connection:
        _add_if_missing(connection, token, announcement, OPEN)


def record_abandoned(store: Address, token: str, announcement: Announcement) -> None:
    """Stores an abandoned announcement for a handover that has none, if it is the latest one to its target."""
    with writing(store) as connection:
        load = connection.execute(select(LOADS).where(LOADS.c.token == token)).first()
        if load and not _has_loads_between(connection, load, None):
            _add_if_missing(connection, token, announcement, ABANDONED)


def abandon(store: Address, token: str, remembered: Announcement) -> None:
    """Leaves a handover's announcement to the next attempt. `remembered` is stored if it has none."""
    with writing(store) as connection:
        _add_if_missing(connection, token, remembered, ABANDONED)
        connection.execute(update(ANNOUNCEMENTS).where(_is_of(token)).values(state=ABANDONED))


def finish(store: Address, token: str) -> None:
    """Records that a handover has nothing left to announce."""
    with writing(store) as connection:
        connection.execute(update(ANNOUNCEMENTS).where(_is_of(token)).values(state=DONE))


def mark_sent(store: Address, target: Address, event: Event) -> None:
    """Records that an event has been sent, whichever handover to this target has it by now."""
    with writing(store) as connection:
        for each in _unfinished(connection):
            if each.is_of(target) and event in each.announcement.events:
                each.set_events(replace(own, is_sent=True) if own == event else own for own in each.announcement.events)
                _save(connection, each)


def take_over(store: Address, token: str, remembered: Announcement, source: Address, target: Address) -> Announcement:
    """Merges the abandoned attempts into a handover's announcement, and returns all that it has to send and drop.

    `remembered` is stored if the handover has no announcement. Repeating the call changes nothing.
    """
    with writing(store) as connection:
        _add_if_missing(connection, token, remembered, OPEN)
        connection.execute(update(ANNOUNCEMENTS).where(_is_of(token)).values(state=OPEN))
        records = _unfinished(connection)
        own = next((each for each in records if each.load.token == token), None)
        earlier = [each for each in records if own and each.load.load_id < own.load.load_id]
        under_way = [each for each in earlier if each.state == OPEN and each.is_of(target)]
        helped = [event for each in under_way for event in each.announcement.events if not event.is_sent]
        attempts = [each for each in records if each is own or (each.state == ABANDONED and each.is_of(target))]
        if not attempts:  # A later attempt has taken this one's place.
            return Announcement(remembered.content, [], [])
        latest = attempts[-1]
        for first, second in pairwise(attempts):
            _merge(connection, first, second)
        for each in earlier:
            if each.state == ABANDONED and not each.is_of(target) and each.load.type == latest.load.type:
                _adopt_unsent_events(connection, each, latest)
        if (latest.load.source, latest.announcement.content) == (source.safe_uri, remembered.content):
            _adopt(connection, latest, token)
        _save(connection, latest)
        return replace(latest.announcement, events=[*helped, *latest.announcement.events])


def combined(unsent: Sequence[Event], own: Sequence[Event], load_id: int, database_uri: str) -> list[Event]:
    """Returns the events of a handover whose predecessor had other content, and did not send the events `unsent`.

    They describe the change since the last announcement: a new assembly implies new genes, and either implies `other`.
    An inherited event gets a new ID, because it may have arrived and been processed with the former content.
    """
    found = {(event.genome, event.type): event for event in own}
    for event in unsent:
        is_same = event.type == "new_genome" and event.database_uri == database_uri  # A genome is new only once.
        renewed = replace(event, event_id=f"{event.event_id}.{load_id}", database_uri=database_uri)
        found.setdefault((event.genome, event.type), event if is_same else renewed)
    with_specific_event = {genome for genome, type in found if type != _OTHER}
    kept = [
        event
        for (genome, type), event in found.items()
        if not (type == _OTHER and genome in with_specific_event)
        and not (type == "new_genebuild" and (genome, "new_assembly") in found)
    ]
    return sorted(kept, key=lambda event: (event.genome, _ORDER.get(event.type, len(_ORDER))))


def _merge(connection: Connection, first: _Record, second: _Record) -> None:
    """Moves the remaining work of one attempt to the next. A repetition also takes the first one's place."""
    old, new = first.announcement, second.announcement
    is_next = not _has_loads_between(connection, first.load, second.load)
    if is_next and old.content and old.content == new.content:
        announced = {(event.genome, kind) for event in old.events for kind in (event.type, _OTHER)}
        events: Sequence[Event] = [
            *old.events,
            *(event for event in new.events if (event.genome, event.type) not in announced),
        ]
    else:
        gone = genomes.species_of(connection, first.load.load_id) - genomes.species_of(connection, second.load.load_id)
        unsent = [event for event in old.events if not event.is_sent and event.genome not in gone]
        events = _inheriting(second, unsent)
    second.announcement = Announcement(new.content, events, list(dict.fromkeys([*new.superseded, *old.superseded])))
    _save(connection, second)
    if is_next and first.load.source == second.load.source:
        remove_load(connection, first.load.token)
    else:
        add(connection, first.load.load_id, Announcement(old.content, [e for e in old.events if e.is_sent], []), DONE)


def _adopt_unsent_events(connection: Connection, elsewhere: _Record, own: _Record) -> None:
    """Adopts the unsent events of an abandoned handover to another target, if they are true of this one too."""
    if elsewhere.load.release > own.load.release:
        return
    species = genomes.species_of(connection, own.load.load_id)
    with_news = {event.genome for event in own.announcement.events if event.type != _OTHER}
    differing = set()
    for name in species & genomes.species_of(connection, elsewhere.load.load_id):
        ours, theirs = (genomes.recorded(connection, each.load.load_id, name) for each in (own, elsewhere))
        change = ours.change_from(theirs)
        if change == "new_assembly" or (change == "new_genebuild" and name not in with_news):
            differing.add(name)
    taken = [
        event
        for event in elsewhere.announcement.events
        if not event.is_sent and event.type != _OTHER and event.genome in species
        if event.type == "new_genome" or event.genome not in differing
    ]
    if not taken:
        return
    own.set_events(_inheriting(own, taken))
    kept = [event for event in elsewhere.announcement.events if event not in taken]
    unannounced = {event.genome: event for event in taken if all(each.genome != event.genome for each in kept)}
    elsewhere.set_events([*kept, *(replace(event, type=_OTHER) for event in unannounced.values())])
    _save(connection, elsewhere)


def _inheriting(heir: _Record, unsent: Sequence[Event]) -> Sequence[Event]:
    own = heir.announcement.events
    return combined(unsent, own, heir.load.load_id, [*own, *unsent][0].database_uri) if unsent else own


def _adopt(connection: Connection, latest: _Record, token: str) -> None:
    """Gives a retried handover the record of a later attempt, which has taken its place and was abandoned too."""
    if connection.scalar(select(LOADS.c.load_id).where(LOADS.c.token == token)) is None:
        connection.execute(update(LOADS).where(LOADS.c.load_id == latest.load.load_id).values(token=token))
        latest.state = OPEN


def _unfinished(connection: Connection) -> list[_Record]:
    """Returns the announcements that are not done, oldest first, and locks them."""
    query = select(ANNOUNCEMENTS).where(ANNOUNCEMENTS.c.state.in_((OPEN, ABANDONED))).with_for_update()
    rows = {row.load_id: row for row in connection.execute(query)}
    loads = select(LOADS).where(LOADS.c.load_id.in_(rows)).order_by(LOADS.c.load_id).with_for_update(read=True)
    return [_Record(load, rows[load.load_id].state, _parsed(rows[load.load_id])) for load in connection.execute(loads)]


def _parsed(row: Any) -> Announcement:
    return Announcement(row.content, [Event(**fields) for fields in json.loads(row.events)], json.loads(row.superseded))


def _save(connection: Connection, changed: _Record) -> None:
    add(connection, changed.load.load_id, changed.announcement, changed.state)


def _add_if_missing(connection: Connection, token: str, announcement: Announcement, state: str) -> None:
    has_one = exists().where(ANNOUNCEMENTS.c.load_id == LOADS.c.load_id)
    if load_id := connection.scalar(select(LOADS.c.load_id).where(LOADS.c.token == token, ~has_one)):
        add(connection, load_id, announcement, state)


def _is_of(token: str) -> Any:
    return ANNOUNCEMENTS.c.load_id == select(LOADS.c.load_id).where(LOADS.c.token == token).scalar_subquery()


def _has_loads_between(connection: Connection, first: Any, second: Any | None) -> bool:
    """Returns whether the target of the first load was handed over again, before the second one if that is given."""
    query = select(LOADS.c.load_id).where(
        LOADS.c.place == first.place, LOADS.c.name == first.name, LOADS.c.load_id > first.load_id
    )
    return connection.scalar(query.where(LOADS.c.load_id < second.load_id) if second else query) is not None
