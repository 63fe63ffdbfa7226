"""Maps access tokens and client certificates to identities, and enforces their roles and lock name prefixes.

A credential is one access token or certificate. It is written `token:ID` (stored in the log), `file:DIGITS` (declared
in cluster.yml) or `cert:NAME`. An identity is the name that a credential gives its caller. Several credentials may give
the same name, and then count as one caller.

A node authorizes a command against its applied state before proposing it. That state may lag, so the leader authorizes
its followers' proposals again, against everything committed before. Once a revocation has been answered, no further
command from that token takes effect.
"""

import hashlib
import hmac
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from lockd.access.rules import RULES, rule_of
from lockd.config import NAME, NAME_RULE, Auth, DeclaredToken, RoleName
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.commands import Role
from lockd.machine.outcomes import Refusal
from lockd.machine.quotas import list_quotas
from lockd.machine.state import State
from lockd.machine.tables import Credential, CycleLink, Hold
from lockd.machine.wants import TREE_MODES
from lockd.passwords import find_password
from lockd.serving.errors import Reason, Refused
from lockd.serving.identity import Grant, Identity

_TOKEN, _FILE, _CERT = "token:", "file:", "cert:"
_DIGITS = 16
"""The credential of an access token from cluster.yml has this many hex digits, enough to tell tokens apart."""

_NUMBER_DIGITS = 19
"""The ID of an access token has at most this many decimal digits."""

IDS_PER_PAGE = 5_000
"""For a caller restricted to prefixes, one page of the registry scans this many IDs, whether or not they
are visible.
"""

PREFIXES_SHOWN = 8
"""An error message lists at most this many of the caller's prefixes."""

_ROLES: Mapping[RoleName, Role] = {"read": Role.READ, "lock": Role.LOCK, "admin": Role.ADMIN}


_HIDDEN_LINK = CycleLink(owner="", session=0, agent="", name="")


class AccessPolicy:
    """Decides what each credential may do and see, according to cluster.yml and the replicated access tokens."""

    def __init__(self, auth: Auth | None, state: Callable[[], State]) -> None:
        """Creates the policy. If `auth` is None, authentication is disabled and everybody may do everything.

        `state` returns this node's applied state.
        """
        self.is_open = auth is None
        self._state = state
        self.declare(auth or Auth())

    def declare(self, auth: Auth) -> None:
        """Replaces the access tokens and client certificates that come from cluster.yml."""
        self._declared = {_of_file(token.sha256): token for token in auth.tokens}
        self._certificates = {grant.name: grant for grant in auth.certificates}
        self._grants = {
            **{key: Grant(one.name, _ROLES[one.role], one.prefixes) for key, one in self._declared.items()},
            **{_CERT + one.name: Grant(one.name, _ROLES[one.role], one.prefixes) for one in auth.certificates},
        }
        """The grants from cluster.yml, by credential."""

    # -- identities

    def of_secret(self, secret: str) -> Identity:
        """Returns the identity of an access token's secret. Raises Refused if the token is unknown or invalid.

        Secrets are looked up by hash. The timing of the lookup may leak something about a hash, but that does not help
        an attacker to find a secret.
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
                    f"access token {found.id} is invalid: it was created while authentication was disabled. Ask an "
                    "admin for a new one",
                )
        if found is None or not hmac.compare_digest(found.sha256, sha256):
            raise Refused(Reason.UNAUTHENTICATED, "unknown access token: it was revoked, or was never valid")
        return Identity(found.name, credential)

    def of_certificate(self, name: str) -> Identity:
        """Returns the identity for the name in a verified client certificate. Raises Refused if it is invalid or not
        listed.
        """
        if not NAME.fullmatch(name):
            raise Refused(
                Reason.UNAUTHENTICATED, f"the client certificate's name is not a valid identity: it must be {NAME_RULE}"
            )
        if not self.is_open and name not in self._certificates:
            raise Refused(
                Reason.UNAUTHENTICATED,
                f"auth.certificates in cluster.yml does not list {name}, and the call has no token",
            )
        return Identity(name, _CERT + name)

    def is_valid(self, credential: str) -> bool:
        """Returns whether the credential is currently valid."""
        return self.is_open or self._grant(credential) is not None

    def identities(self) -> frozenset[str]:
        """Returns every identity that has a valid access token or an accepted certificate."""
        made = (each.name for each in self._state().credentials.values() if _valid(each))
        return frozenset((*(token.name for token in self._declared.values()), *self._certificates, *made))

    def grant(self, credential: str) -> Grant | None:
        """Returns what the credential allows, or None if it is unknown or authentication is disabled."""
        return None if self.is_open else self._grant(credential)

    def _grant(self, credential: str) -> Grant | None:
        if not credential.startswith(_TOKEN):
            return self._grants.get(credential)
        found = _valid(self._state().credentials.get(_number(credential.removeprefix(_TOKEN))))
        return Grant(found.name, found.role, found.prefixes) if found else None

    def is_restricted(self, credential: str) -> bool:
        """Returns whether the credential is restricted to certain lock name prefixes."""
        grant = self.grant(credential)
        return grant is not None and bool(grant.prefixes)

    # -- permissions

    def authorize(self, credential: str, command: c.Command) -> c.Command:
        """Authorizes a caller's command and returns it, masked if necessary, for proposal. Raises Refused if it is
        denied.
        """
        if self.is_open and not isinstance(command, c.CreateCredential):
            return command
        if isinstance(command, c.Release | c.Unregister | c.Ask):
            command = self.mask_command(credential, command)
        self.check(credential, command)
        return command

    def lacks_hold(self, credential: str, command: Any) -> bool:
        """Returns whether this node must catch up before it can authorize a command whose rule is `by_token`.

        That is so if the caller has prefixes, and this node has not seen the fencing token being issued.
        """
        return command.token > self._state().scalars.last_token and self.is_restricted(credential)

    def check(self, credential: str, command: c.Command) -> None:
        """Raises Refused unless the credential may run the command."""
        if not self.is_open:
            self._check(credential, command)
        elif isinstance(command, c.CreateCredential):
            raise Refused(
                Reason.PERMISSION_DENIED,
                "access tokens cannot be created while authentication is disabled, because anybody could keep one for "
                "later. First add an auth section with an admin token to cluster.yml",
            )

    def check_read(self, credential: str, prefix: str) -> None:
        """Raises Refused unless the credential may read all the locks with this prefix."""
        if not self.is_open:
            _check_covers(self._require_role(credential, Role.READ), prefix, repr(prefix))

    def check_valid(self, credential: str) -> None:
        """Raises Refused unless the credential is valid. Use it for calls that every role may make."""
        if not self.is_open:
            self._require_role(credential, Role.READ)

    def check_role(self, credential: str, role: Role) -> None:
        """Raises Refused unless the credential has this role or a higher one."""
        if not self.is_open:
            self._require_role(credential, role)

    def check_operator(self, credential: str) -> None:
        """Raises Refused unless the credential is an unrestricted admin, as operations on the cluster
        itself require.
        """
        self.check(credential, c.Barrier(call=c.CallId(0, 0, 0)))

    def authorize_proposal(self, credential: str, command: c.Command | None) -> Refusal | None:
        """Authorizes a proposal on the leader, and returns the refusal, or None if it is allowed.

        The commands that nodes propose for themselves need no credential. If `command` is None, only the credential is
        checked.
        """
        if self.is_open or (not credential and (command is None or type(command) not in RULES)):
            return None
        try:
            if command is None:
                self._require_role(credential, Role.READ)
            else:
                # The follower has checked the hold's names, which never change. A new leader may not have the hold yet.
                self._check(credential, command, is_issued=isinstance(command, c.TakeOver | c.Ask))
        except Refused as refused:
            return Refusal.UNKNOWN_CALLER if refused.reason is Reason.UNAUTHENTICATED else Refusal.DENIED
        return None

    def may_see(self, credential: str, name: str) -> bool:
        """Returns whether this lock name may be revealed to the credential's caller."""
        if self.is_open:
            return True
        grant = self._grant(credential)
        return grant is not None and grant.covers(name)

    def name_filter(self, credential: str) -> Callable[[str], bool]:
        """Returns a function that tells whether a lock name may be revealed to this caller, using its current grant."""
        if self.is_open:
            return lambda _name: True
        grant = self._grant(credential)
        return grant.covers if grant is not None else lambda _name: False

    def redact_outcome(self, credential: str, command: c.Command, outcome: o.Outcome) -> o.Outcome:
        """Removes from an outcome the lock names that the caller may not see.

        A fencing token can reveal the names of its hold, a registry listing all resources, and a deadlock cycle the
        locks that others wait for. Whether a hold is wanted tells of waiters for any of its locks. Other outcomes
        contain only names that the caller supplied, names beneath its own tree, and the prefixes of trees above them.
        """
        if self.is_open:
            return outcome
        match command, outcome:
            case _, o.NotHeld(holders):
                return o.NotHeld(self._visible_holders(credential, holders))
            case c.ListHolds(token=token), o.HoldPage(holders) if token:
                return o.HoldPage(self._visible_holders(credential, holders))
            case c.ListRegistered(kind=c.RegistryKind.RESOURCE, name="", id=0), _ if self.is_restricted(credential):
                return self._registered(credential, command)
            case c.ListRegistered(kind=c.RegistryKind.RESOURCE), o.Registered(kind, entries):
                return o.Registered(kind, tuple(entry for entry in entries if self.may_see(credential, entry[1])))
            case c.CheckToken(token=token), o.TokenState(wanted=True) if not self.may_see_hold(credential, token):
                return replace(outcome, wanted=False)
            case _, o.Quotas(bounds):
                return o.Quotas(self._visible_quotas(credential, bounds))
            case _, o.Deadlock(cycle):
                return o.Deadlock(
                    tuple(link if self.may_see(credential, link.name) else _HIDDEN_LINK for link in cycle)
                )
        return outcome

    def quotas(self, credential: str) -> tuple[o.QuotaUsage, ...]:
        """Returns the usage of the quotas that this caller may see, from this node's applied state."""
        state = self._state()
        found = list_quotas(state, c.ListQuotas(call=c.CallId(0, 0, 0))).bounds if state.quotas else ()
        return found if self.is_open else self._visible_quotas(credential, found)

    def _visible_quotas(self, credential: str, bounds: tuple[o.QuotaUsage, ...]) -> tuple[o.QuotaUsage, ...]:
        grant = self._grant(credential)
        return tuple(usage for usage in bounds if grant is not None and _may_see_quota(grant, usage))

    def mask_command(self, credential: str, command: c.Command) -> c.Command:
        """Rewrites a command that refers by number to a hold or resource that the caller may not see.

        The rewritten command is answered as if that object did not exist, except that a caller's own hold is still
        released. Any other command is returned unchanged.
        """
        by_number = (isinstance(command, c.Release) and command.force) or isinstance(command, c.Unregister | c.Ask)
        grant = self.grant(credential) if by_number else None
        if grant is None or not grant.prefixes:
            return command
        state = self._state()
        match command:
            case c.Release(force=True, token=token) if grant.role is Role.ADMIN:
                hold = state.holds.get(token)
                if hold and not _reaches(grant, hold):
                    return replace(command, force=False)
            case c.Ask(token=token):
                hold = state.holds.get(token)
                if hold and not _reaches(grant, hold):
                    return replace(command, token=0)
            case c.Unregister(kind=c.RegistryKind.RESOURCE, id=id):
                entry = state.registry.get(id)
                if entry and entry.kind is c.RegistryKind.RESOURCE and not grant.covers(entry.name):
                    return replace(command, id=0)
        return command

    def _registered(self, credential: str, command: c.ListRegistered) -> o.Registered:
        """Returns a page of the registered resources within the caller's prefixes, from this node's applied state.

        Pages cover fixed ranges of IDs, so the end of a page reveals nothing about other resources.
        """
        state, may_see, end = self._state(), self.name_filter(credential), command.after + IDS_PER_PAGE
        ids, _ = state.registered_after(command.kind, command.after, IDS_PER_PAGE)
        entries = [state.registry[id] for id in ids if id <= end]
        found = tuple([(entry.id, entry.name) for entry in entries if may_see(entry.name)])
        if len(found) > command.limit:
            return o.Registered(command.kind, found[: command.limit], next=found[command.limit - 1][0])
        return o.Registered(command.kind, found, next=end if end < state.scalars.last_entry_id else 0)

    def may_see_hold(self, credential: str, token: int) -> bool:
        """Returns whether the hold is the caller's own, or lies entirely within the caller's prefixes."""
        grant, hold = self._grant(credential), self._state().holds.get(token)
        if grant is None or hold is None:
            return grant is not None and not grant.prefixes
        return hold.key.caller == grant.name or all(grant.covers(name) for name, _ in hold.wants)

    def _visible_holders(self, credential: str, holders: tuple[o.Holder, ...]) -> tuple[o.Holder, ...]:
        return tuple(holder for holder in holders if self.may_see(credential, holder.name))

    def _check(self, credential: str, command: c.Command, *, is_issued: bool = False) -> None:
        rule = rule_of(command)
        role = Role.ADMIN if type(command) is c.ForgetRun and command.by_admin else rule.role
        grant = self._require_role(credential, role)
        if _caller(command) not in (None, grant.name):
            raise Refused(Reason.PERMISSION_DENIED, f"the command names another caller than {grant.name}")
        if not grant.prefixes:
            return
        if rule.unrestricted_only:
            raise Refused(
                Reason.PERMISSION_DENIED, f"{grant.name} is restricted to prefixes; this requires an unrestricted token"
            )
        if not is_issued:
            self._check_is_issued(grant, command)
        for name in rule.names(command, self._state()):
            _check_covers(grant, name, _label(command, name))
        if (
            isinstance(command, c.Ask)
            and (hold := self._state().holds.get(command.token))
            and not _reaches(grant, hold)
        ):
            raise Refused(Reason.PERMISSION_DENIED, f"hold {command.token} is outside the prefixes of {grant.name}")

    def _require_role(self, credential: str, role: Role) -> Grant:
        """Returns the credential's grant. Raises Refused if the credential is unknown or has a lower
        role than `role`.
        """
        grant = self._grant(credential)
        if grant is None:
            raise Refused(Reason.UNAUTHENTICATED, "the caller's access token or certificate is unknown or was revoked")
        if grant.role.value < role.value:
            raise Refused(
                Reason.PERMISSION_DENIED,
                f"{grant.name} has the role {grant.role.name.lower()}; this requires {role.name.lower()}",
            )
        return grant

    def _check_is_issued(self, grant: Grant, command: c.Command) -> None:
        """Raises Refused if the command refers to a fencing token or resource ID that has not been issued yet.

        Those numbers are sequential, so a future one could belong to any lock by the time the command is applied.
        """
        scalars = self._state().scalars
        match command:
            case c.Release(force=True, token=number) | c.TakeOver(token=number) | c.Ask(token=number):
                last = scalars.last_token
            case c.Unregister(kind=c.RegistryKind.RESOURCE, id=number):
                last = scalars.last_entry_id
            case _:
                return
        if number > last:
            raise Refused(
                Reason.PERMISSION_DENIED,
                f"{_label(command, None)} does not exist on this node yet, so it may be outside the prefixes of "
                f"{grant.name}",
            )


def _check_covers(grant: Grant, name: str, label: str) -> None:
    """Raises Refused if the lock name is outside the grant's prefixes. The error refers to the lock by `label`."""
    if not grant.covers(name):
        label = "the name" if find_password(label) else label
        raise Refused(
            Reason.PERMISSION_DENIED,
            f"{label} is outside the prefixes of {grant.name}: {_listed(grant.prefixes)}",
        )


def _valid(token: Credential | None) -> Credential | None:
    """Returns the access token, or None if it has no recorded creator because it was made without authentication."""
    return token if token is not None and token.created_by else None


def _may_see_quota(grant: Grant, usage: o.QuotaUsage) -> bool:
    """Returns whether the caller may see a quota, which it may if the quota counts only locks that it can see."""
    return grant.covers(usage.prefix) or usage.identity == grant.name


def _listed(prefixes: tuple[str, ...]) -> str:
    shown = ", ".join(map(repr, prefixes[:PREFIXES_SHOWN]))
    more = len(prefixes) - PREFIXES_SHOWN
    return f"{shown} and {more} more" if more > 0 else shown


def _of_file(sha256: bytes) -> str:
    """Returns the credential for an access token in cluster.yml. It is the same on all nodes, and does not reveal the
    hash.
    """
    return _FILE + hashlib.sha256(b"lockd credential " + sha256).hexdigest()[:_DIGITS]


def _number(digits: str) -> int:
    """Parses the token ID in a credential from another node. A malformed one gives 0, which no token has."""
    return int(digits) if digits.isdecimal() and len(digits) <= _NUMBER_DIGITS else 0


def _caller(command: c.Command) -> str | None:
    """Returns the identity on whose behalf the command claims to act, or None if the command names no caller."""
    if request := c.request_of(command):
        return request.key.caller
    return command.key.caller if isinstance(command, c.Cancel) else getattr(command, "caller", None)


def _label(command: c.Command, name: str | None) -> str:
    """Returns how an error should refer to a lock, without revealing its name to a caller who gave only a number."""
    match command:
        case c.Release() if name != command.name:
            return f"hold {command.token}"
        case c.TakeOver():
            return f"hold {command.token}"
        case c.Unregister():
            return f"resource {command.id}"
    return repr(name)


def _reaches(grant: Grant, hold: Hold) -> bool:
    """Returns whether the hold covers any name within the grant's prefixes, as a tree lock above them does."""
    return any(
        grant.covers(name) or (mode in TREE_MODES and any(prefix.startswith(name) for prefix in grant.prefixes))
        for name, mode in hold.wants
    )
