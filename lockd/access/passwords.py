"""Keeps the passwords of URLs out of lock names and run keys, which every reader sees and the history stores."""

import re
from collections.abc import Iterable

from lockd.access.validation import invalid
from lockd.machine import commands as c
from lockd.machine.state import State
from lockd_client._ensembl.uris import without_password

SEARCHED_MAX = 4096
"""Only this many characters of a text are searched, because its length may not have been checked yet."""

_START_OF_URL = re.compile(r"(?<![\w+])(?=[\w+]+://)")
_ADDRESS = re.compile(r"""(://[\w.@-]+)(?::\d{1,5}(?=[/:',"|\s])|(?='?[,"|\s]))""")
"""A host that ends with a port or a separator. A name can go on after its URL, so a later @ ends no password."""
_MASK = re.compile(r"[:=](?:\*+|xxxxx)(?=[@&;]|$)")
"""What libraries such as SQLAlchemy, Celery and Go's net/url print in place of a password."""
_PROBLEM = (
    "contains a password, which everyone who may list locks would see. Leave it out, as in mysql://USER@HOST/DB. "
    "If it only looks like one, put a / after the URL's host"
)


def has_password(text: str) -> bool:
    """Returns whether a text is a URL with a password, or contains one, as in `migrate/mysql://ann:secret@db/shop`."""
    if "://" not in text and ";" not in text:
        return False
    text = _ADDRESS.sub(r"\1/", _MASK.sub("", text[:SEARCHED_MAX]))
    return any(without_password(part) != part for part in (text, *_START_OF_URL.split(text)))


def refuse_passwords(command: c.Command, state: State) -> None:
    """Raises Refused if a command would add a name or a key with a password. The error does not repeat it.

    Whatever an older release has accepted can still be renewed, released and removed.
    """
    if type(command) is c.Acquire:
        if command.request.key in state.records:  # It is a retry, and its request may be waiting or granted.
            return
        if command.once and has_password(command.once.key):
            raise invalid("key", _PROBLEM)
        _refuse_in_wants(command.wants)
    elif type(command) is c.Convert:
        hold = state.holds.get(command.token)
        if hold or command.token > state.scalars.last_token:  # Otherwise the hold has ended, and nothing is added.
            _refuse_in_wants(command.wants, held=hold.wants if hold else ())
    elif (type(command) is c.Register or (type(command) is c.SetSize and command.size)) and has_password(command.name):
        raise invalid("name", _PROBLEM)


def _refuse_in_wants(wants: tuple[c.Want, ...], held: Iterable[c.Want] = ()) -> None:
    for index, (name, _) in enumerate(wants):
        if has_password(name) and all(name != each.name for each in held):
            raise invalid(f"wants[{index}].name" if len(wants) > 1 else "name", _PROBLEM)
