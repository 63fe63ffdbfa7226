"""What holds for each command that a caller can give: one table, for every edge.

Commands that are missing here are the nodes' own.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from lockd.config import Limits
from lockd.machine import commands as c
from lockd.machine.commands import Role
from lockd.machine.state import State

from . import bounds


def _none(_command: Any, _state: State) -> Iterable[str]:
    return ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """check: the bounds of its fields; raises Refused."""

    check: Callable[[Any, Limits], None]
    role: Role
    """That it takes, or a higher one."""
    names: Callable[[Any, State], Iterable[str]] = _none
    """Of locks, that a caller with prefixes must be allowed."""
    everywhere: bool = False
    """It takes a caller without prefixes."""
    reads: bool = False
    """It changes nothing: where no answer comes, nothing is in doubt."""
    frees: bool = False
    """It frees a hold, or keeps it: it has room where others find none."""
    is_recorded: bool = False
    """The cluster remembers its request id."""
    is_audited: bool = False
    """The log says who gave it."""


def _named(ask: Any, _state: State) -> Iterable[str]:
    return (ask.name,)


def _wanted(ask: c.Acquire, _state: State) -> Iterable[str]:
    return [name for name, _ in ask.wants]


def _listed(ask: c.ListHolds, _state: State) -> Iterable[str]:
    return (ask.prefix,) if ask.prefix or not ask.token else ()


def _to_break(ask: c.Release, state: State) -> Iterable[str]:
    """All names of the hold; its token is enough."""
    hold = state.holds.get(ask.token)
    names = [name for name, _ in hold.wants] if hold else []
    return [ask.name, *names] if ask.name else names


def _of_entry(ask: c.Register | c.ListRegistered, _state: State) -> Iterable[str]:
    """A resource is a lock. A client is an owner, which is a label."""
    return (ask.name,) if ask.name and ask.kind is c.Kind.RESOURCE else ()


def _to_unregister(ask: c.Unregister, state: State) -> Iterable[str]:
    entry = state.registry.get(ask.id)
    return (entry.name,) if entry and entry.kind is ask.kind is c.Kind.RESOURCE else ()


RULES: Mapping[type, Rule] = {
    c.Acquire: Rule(check=bounds.check_acquire, role=Role.LOCK, names=_wanted, is_recorded=True),
    c.Release: Rule(check=bounds.check_release, role=Role.LOCK, frees=True, is_recorded=True),
    c.Cancel: Rule(check=bounds.check_cancel, role=Role.LOCK, frees=True, is_recorded=True),
    c.Renew: Rule(check=bounds.check_renew, role=Role.LOCK, frees=True),
    c.OpenSession: Rule(check=bounds.check_open_session, role=Role.LOCK, is_recorded=True),
    c.KeepAlive: Rule(check=bounds.check_session, role=Role.LOCK, frees=True),
    c.CloseSession: Rule(check=bounds.check_session, role=Role.LOCK, frees=True),
    c.IsLocked: Rule(check=bounds.check_is_locked, role=Role.READ, names=_named, reads=True),
    c.Get: Rule(check=bounds.check_get, role=Role.READ, names=_named, reads=True),
    c.ListHolds: Rule(check=bounds.check_list, role=Role.READ, names=_listed, reads=True),
    c.CheckToken: Rule(check=bounds.check_token_of_name, role=Role.READ, names=_named, reads=True),
    c.Register: Rule(check=bounds.check_register, role=Role.LOCK, names=_of_entry),
    c.Unregister: Rule(check=bounds.check_unregister, role=Role.LOCK, names=_to_unregister),
    c.ListRegistered: Rule(check=bounds.check_list_registered, role=Role.READ, names=_of_entry, reads=True),
    c.CreateCredential: Rule(
        check=bounds.check_create_credential, role=Role.ADMIN, everywhere=True, is_recorded=True, is_audited=True
    ),
    c.RevokeCredential: Rule(
        check=bounds.check_revoke_credential, role=Role.ADMIN, everywhere=True, frees=True, is_audited=True
    ),
    c.ChangeMember: Rule(
        check=bounds.check_change_member, role=Role.ADMIN, everywhere=True, frees=True, is_audited=True
    ),
    c.SetQuota: Rule(
        check=bounds.check_set_quota, role=Role.ADMIN, everywhere=True, frees=True, is_recorded=True, is_audited=True
    ),
    c.ListQuotas: Rule(check=lambda _command, _limits: None, role=Role.READ, reads=True),
    c.ListCredentials: Rule(check=bounds.check_list_credentials, role=Role.ADMIN, everywhere=True, reads=True),
}

BREAK = replace(RULES[c.Release], role=Role.ADMIN, names=_to_break, is_audited=True)
"""Of a Release that is forced."""


_OF_NODES = Rule(check=lambda _command, _limits: None, role=Role.ADMIN, everywhere=True)


def rule_of(command: c.Command) -> Rule:
    if type(command) is c.Release and command.force:
        return BREAK
    return RULES.get(type(command), _OF_NODES)
