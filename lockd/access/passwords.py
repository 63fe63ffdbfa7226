"""Keeps passwords out of lock names and run keys, which every reader sees and the history stores."""

from collections.abc import Iterable

from lockd.access.validation import invalid
from lockd.machine import commands as c
from lockd.machine.state import State
from lockd.passwords import Form, find_password

_PROBLEM = "contains a password, which everyone who may list locks would see."
_ADVICE = {
    Form.LOGIN: "Leave it out, as in mysql://USER@HOST/DB. If it only looks like one, put a / after the URL's host",
    Form.FIELD: "Leave out the field named password, passwd or pwd. If it is no password, give the field another name",
}


def refuse_passwords(command: c.Command, state: State) -> None:
    """Raises Refused if a command would add a name or a key with a password. The error does not repeat it.

    Whatever an older release has accepted can still be renewed, released and removed.
    """
    if type(command) is c.Acquire:
        if command.request.key in state.records:  # It is a retry, and its request may be waiting or granted.
            return
        if command.once:
            _refuse_in("key", command.once.key)
        _refuse_in_wants(command.wants)
    elif type(command) is c.Convert:
        hold = state.holds.get(command.token)
        if hold or command.token > state.scalars.last_token:  # Otherwise the hold has ended, and nothing is added.
            _refuse_in_wants(command.wants, held=hold.wants if hold else ())
    elif type(command) is c.DeclareJobs:
        for index, job in enumerate(command.jobs):
            _refuse_in(f"jobs[{index}].name", job.name)
    elif type(command) is c.Register or (type(command) is c.SetSize and command.size):
        _refuse_in("name", command.name)


def _refuse_in_wants(wants: tuple[c.Want, ...], held: Iterable[c.Want] = ()) -> None:
    for index, (name, _) in enumerate(wants):
        if (form := find_password(name)) and all(name != each.name for each in held):
            raise invalid(f"wants[{index}].name" if len(wants) > 1 else "name", f"{_PROBLEM} {_ADVICE[form]}")


def _refuse_in(field: str, text: str) -> None:
    if form := find_password(text):
        raise invalid(field, f"{_PROBLEM} {_ADVICE[form]}")
