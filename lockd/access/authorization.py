"""Who a caller is, and what they may do: tokens of the log and of cluster.yml, client certificates, roles, prefixes.

A credential is one token or certificate, written `token:ID`, `file:DIGITS` or `cert:NAME`. An identity is the name that
it gives; several credentials may give one name, and are one caller then.

A node looks before it proposes, by what it has applied. That may lag: so the leader looks again, at what its followers
propose, by all that was committed before. After a revocation has been answered nothing of that token is done.
"""

import hashlib
import hmac
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from lockd.access.errors import Reason, Refused
from lockd.access.rules import RULES, rule_of
from lockd.config import NAME, NAME_IS, Auth, DeclaredToken, RoleName
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.commands import Role
from lockd.machine.outcomes import Refusal
from lockd.machine.quotas import list_quotas
from lockd.machine.state import State
from lockd.machine.tables import Credential, Link

_TOKEN, _FILE, _CERT = "token:", "file:", "cert:"
_DIGITS = 16
"""Of a declared token's credential: as many as tell them apart."""

_NUMBER_DIGITS = 19
"""Of a token's id, at most."""

IDS_PER_PAGE = 5_000
"""Of the registry, that a caller with prefixes gets: so many are looked at, whosever they are."""

PREFIXES_SHOWN = 8
"""In a refusal."""

_ROLES: Mapping[RoleName, Role] = {"read": Role.READ, "lock": Role.LOCK, "admin": Role.ADMIN}


class Identity(NamedTuple):
    name: str = ""
    """Empty where nobody is asked."""
    credential: str = ""


@dataclass(frozen=True, slots=True)
class Grant:
    """What a credential is good for. prefixes: of locks; none: all."""

    name: str
    role: Role
    prefixes: tuple[str, ...]

    def covers(self, text: str) -> bool:
        """Whether a name, or all names with this prefix, are within the prefixes."""
        return not self.prefixes or text.startswith(self.prefixes)


_UNSEEN = Link(owner="", session=0, agent="", name="")


class Authority:
    def __init__(self, auth: Auth | None, state: Callable[[], State]) -> None:
        """auth: None where nobody is asked who they are, and everybody may do everything. state: as applied here."""
        self.is_open = auth is None
        self._state = state
        self.declare(auth or Auth())

    def declare(self, auth: Auth) -> None:
        """What cluster.yml grants, from now on."""
        self._declared = {_of_file(token.sha256): token for token in auth.tokens}
        self._certificates = {grant.name: grant for grant in auth.certificates}
        self._grants = {
            **{key: Grant(one.name, _ROLES[one.role], one.prefixes) for key, one in self._declared.items()},
            **{_CERT + one.name: Grant(one.name, _ROLES[one.role], one.prefixes) for one in auth.certificates},
        }
        """By credential."""

    # -- who

    def of_secret(self, secret: str) -> Identity:
        """Raises Refused.

        Secrets are looked up by their hashes: how long that takes may tell something of a hash, but nobody can choose a
        secret by its hash.
        """
        sha256 = hashlib.sha256(secret.encode("utf-8", "surrogatepass")).digest()
        credential = _of_file(sha256)
        found: DeclaredToken | Credential | None = self._declared.get(credential)
        if found is None:
            found = self._state().credential_of(sha256)
            credential = f"{_TOKEN}{found.id}" if found else ""
            if found is not None and not _valid(found):
                raise Refused(
                    Reason.UNAUTHENTICATED,
                    f"token {found.id} is void: it was made while the cluster asked nobody who they are. An admin can "
                    "make another",
                )
        if found is None or not hmac.compare_digest(found.sha256, sha256):
            raise Refused(Reason.UNAUTHENTICATED, "this token is not known here: it was revoked, or was never valid")
        return Identity(found.name, credential)

    def of_certificate(self, name: str) -> Identity:
        """Of a client certificate that was verified. Raises Refused."""
        if not NAME.fullmatch(name):
            raise Refused(
                Reason.UNAUTHENTICATED, f"the client certificate's name cannot be an identity: it takes {NAME_IS}"
            )
        if not self.is_open and name not in self._certificates:
            raise Refused(
                Reason.UNAUTHENTICATED, f"auth.certificates of cluster.yml has no {name}, and the call has no token"
            )
        return Identity(name, _CERT + name)

    def knows(self, credential: str) -> bool:
        """Whether it is good for anything (still)."""
        return self.is_open or self._grant(credential) is not None

    def names(self) -> frozenset[str]:
        """Who can call, by whatever token or certificate."""
        made = (each.name for each in self._state().credentials.values() if _valid(each))
        return frozenset((*(token.name for token in self._declared.values()), *self._certificates, *made))

    def grant(self, credential: str) -> Grant | None:
        """What it is good for. None where everybody may do everything, and where it is not known (any more)."""
        return None if self.is_open else self._grant(credential)

    def _grant(self, credential: str) -> Grant | None:
        if not credential.startswith(_TOKEN):
            return self._grants.get(credential)
        found = _valid(self._state().credentials.get(_number(credential.removeprefix(_TOKEN))))
        return Grant(found.name, found.role, found.prefixes) if found else None

    def is_bound(self, credential: str) -> bool:
        """Whether it is for some names alone."""
        grant = self.grant(credential)
        return grant is not None and bool(grant.prefixes)

    # -- what

    def admitted(self, credential: str, command: c.Command) -> c.Command:
        """What is to be proposed for a command of a caller. Raises Refused."""
        if self.is_open and not isinstance(command, c.CreateCredential):
            return command
        if isinstance(command, c.Release | c.Unregister):
            command = self.veiled(credential, command)
        self.check(credential, command)
        return command

    def check(self, credential: str, command: c.Command) -> None:
        """Before a command of a caller is proposed, or answered from here. Raises Refused."""
        if not self.is_open:
            self._check(credential, command)
        elif isinstance(command, c.CreateCredential):
            raise Refused(
                Reason.PERMISSION_DENIED,
                "this cluster asks nobody who they are, and so makes no tokens: anybody could keep one for the day on "
                "which it begins to. Give cluster.yml a section auth with an admin's token first",
            )

    def check_watch(self, credential: str, prefix: str) -> None:
        """Raises Refused."""
        if not self.is_open:
            _check_covers(self._granted(credential, Role.READ), prefix, repr(prefix))

    def check_known(self, credential: str) -> None:
        """For what every caller may ask. Raises Refused."""
        if not self.is_open:
            self._granted(credential, Role.READ)

    def check_operator(self, credential: str) -> None:
        """For what concerns the cluster and no lock: an admin for all names. Raises Refused."""
        self.check(credential, c.Barrier(call=c.Call(0, 0, 0)))

    def judge(self, credential: str, command: c.Command | None) -> Refusal | None:
        """What a leader asks. The nodes' own commands need no credential, and callers' do."""
        if self.is_open or (not credential and (command is None or type(command) not in RULES)):
            return None
        try:
            if command is None:
                self._granted(credential, Role.READ)
            else:
                self._check(credential, command)
        except Refused as refused:
            return Refusal.UNKNOWN_CALLER if refused.reason is Reason.UNAUTHENTICATED else Refusal.DENIED
        return None

    def sees(self, credential: str, name: str) -> bool:
        """Whether an event may show this name to this caller."""
        if self.is_open:
            return True
        grant = self._grant(credential)
        return grant is not None and grant.covers(name)

    def sight(self, credential: str) -> Callable[[str], bool]:
        """sees() for many names, as of now."""
        if self.is_open:
            return lambda _name: True
        grant = self._grant(credential)
        return grant.covers if grant is not None else lambda _name: False

    def shown(self, credential: str, command: c.Command, outcome: o.Outcome) -> o.Outcome:
        """The outcome, without what it tells of names that this caller may not know of.

        A token leads to a hold's names, a list of resources to all of them, and a cycle to those for which others wait.
        Of the rest the caller gave the names.
        """
        if self.is_open:
            return outcome
        match command, outcome:
            case _, o.NotHeld(holders):
                return o.NotHeld(self._seen(credential, holders))
            case c.ListHolds(token=token), o.Page(holders) if token:
                return o.Page(self._seen(credential, holders))
            case c.ListRegistered(kind=c.Kind.RESOURCE, name="", id=0), _ if self.is_bound(credential):
                return self._registered(credential, command)
            case c.ListRegistered(kind=c.Kind.RESOURCE), o.Registered(kind, entries):
                return o.Registered(kind, tuple(entry for entry in entries if self.sees(credential, entry[1])))
            case _, o.Quotas(bounds):
                return o.Quotas(self._told(credential, bounds))
            case _, o.Deadlock(cycle):
                return o.Deadlock(tuple(link if self.sees(credential, link.name) else _UNSEEN for link in cycle))
        return outcome

    def quotas(self, credential: str) -> tuple[o.Used, ...]:
        """Those that this caller may know of, as they are here now."""
        state = self._state()
        found = list_quotas(state, c.ListQuotas(call=c.Call(0, 0, 0))).bounds if state.quotas else ()
        return found if self.is_open else self._told(credential, found)

    def _told(self, credential: str, bounds: tuple[o.Used, ...]) -> tuple[o.Used, ...]:
        grant = self._grant(credential)
        return tuple(bound for bound in bounds if grant is not None and _is_told(grant, bound))

    def veiled(self, credential: str, command: c.Command) -> c.Command:
        """The command. Where it names by a number what this caller may not know of: one that is answered as if that
        were not there. What is the caller's own is freed all the same.
        """
        by_number = (isinstance(command, c.Release) and command.force) or isinstance(command, c.Unregister)
        grant = self.grant(credential) if by_number else None
        if grant is None or not grant.prefixes:
            return command
        state = self._state()
        match command:
            case c.Release(force=True, token=token) if grant.role is Role.ADMIN:
                hold = state.holds.get(token)
                if hold and not any(grant.covers(name) for name, _ in hold.wants):
                    return replace(command, force=False)
            case c.Unregister(kind=c.Kind.RESOURCE, id=id):
                entry = state.registry.get(id)
                if entry and entry.kind is c.Kind.RESOURCE and not grant.covers(entry.name):
                    return replace(command, id=0)
        return command

    def _registered(self, credential: str, ask: c.ListRegistered) -> o.Registered:
        """A page of the resources within the prefixes, as they are here now. Where it ends tells nothing of others."""
        state, sees, end = self._state(), self.sight(credential), ask.after + IDS_PER_PAGE
        ids, _ = state.registered_after(ask.kind, ask.after, IDS_PER_PAGE)
        entries = [state.registry[id] for id in ids if id <= end]
        found = tuple([(entry.id, entry.name) for entry in entries if sees(entry.name)])
        if len(found) > ask.limit:
            return o.Registered(ask.kind, found[: ask.limit], next=found[ask.limit - 1][0])
        return o.Registered(ask.kind, found, next=end if end < state.scalars.last_entry_id else 0)

    def _seen(self, credential: str, holders: tuple[o.Holder, ...]) -> tuple[o.Holder, ...]:
        return tuple(holder for holder in holders if self.sees(credential, holder.name))

    def _check(self, credential: str, command: c.Command) -> None:
        rule = rule_of(command)
        grant = self._granted(credential, rule.role)
        if _caller(command) not in (None, grant.name):
            raise Refused(Reason.PERMISSION_DENIED, f"the command is not that of {grant.name}")
        if not grant.prefixes:
            return
        if rule.everywhere:
            raise Refused(
                Reason.PERMISSION_DENIED, f"{grant.name} is bound to prefixes; this takes a token for all names"
            )
        self._check_is_known(grant, command)
        for name in rule.names(command, self._state()):
            _check_covers(grant, name, _said(command, name))

    def _granted(self, credential: str, role: Role) -> Grant:
        """What the credential is good for. Raises Refused where that is less than this role."""
        grant = self._grant(credential)
        if grant is None:
            raise Refused(Reason.UNAUTHENTICATED, "the caller's token, or certificate, is not known here (any more)")
        if grant.role.value < role.value:
            raise Refused(
                Reason.PERMISSION_DENIED,
                f"{grant.name} has the role {grant.role.name.lower()}; this takes {role.name.lower()}",
            )
        return grant

    def _check_is_known(self, grant: Grant, command: c.Command) -> None:
        """Tokens and ids are numbers in a row: a later one may be of any lock when the command is applied."""
        scalars = self._state().scalars
        match command:
            case c.Release(force=True, token=number):
                last = scalars.last_token
            case c.Unregister(kind=c.Kind.RESOURCE, id=number):
                last = scalars.last_entry_id
            case _:
                return
        if number > last:
            raise Refused(
                Reason.PERMISSION_DENIED,
                f"{_said(command, None)} is not known here (yet), nor whether it is within the prefixes of "
                f"{grant.name}",
            )


def _check_covers(grant: Grant, name: str, said: str) -> None:
    """said: what a refusal calls it. Raises Refused."""
    if not grant.covers(name):
        raise Refused(
            Reason.PERMISSION_DENIED,
            f"{said} is outside of the prefixes of {grant.name}: {_listed(grant.prefixes)}",
        )


def _valid(made: Credential | None) -> Credential | None:
    """A token that nobody is known to have made comes from a time when the cluster asked nobody: it is void."""
    return made if made is not None and made.created_by else None


def _is_told(grant: Grant, bound: o.Used) -> bool:
    """Whether the quota counts nothing that its caller may not see."""
    return grant.covers(bound.prefix) or bound.identity == grant.name


def _listed(prefixes: tuple[str, ...]) -> str:
    shown = ", ".join(map(repr, prefixes[:PREFIXES_SHOWN]))
    more = len(prefixes) - PREFIXES_SHOWN
    return f"{shown} and {more} more" if more > 0 else shown


def _of_file(sha256: bytes) -> str:
    """The credential of a declared token: the same on every node, and no part of the hash that stands in the file."""
    return _FILE + hashlib.sha256(b"lockd credential " + sha256).hexdigest()[:_DIGITS]


def _number(digits: str) -> int:
    """Of a credential that another node sent; 0, which no token has, where it is none."""
    return int(digits) if digits.isdecimal() and len(digits) <= _NUMBER_DIGITS else 0


def _caller(command: c.Command) -> str | None:
    """Whose command it says it is; None of what belongs to nobody."""
    if request := c.request_of(command):
        return request.key.caller
    return command.key.caller if isinstance(command, c.Cancel) else getattr(command, "caller", None)


def _said(command: c.Command, name: str | None) -> str:
    """What a refusal calls this name: whoever gave only a number learns no name of a lock by it."""
    match command:
        case c.Release() if name != command.name:
            return f"hold {command.token}"
        case c.Unregister():
            return f"resource {command.id}"
    return repr(name)
