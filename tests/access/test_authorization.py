"""Tests how credentials map to identities, and what each role and prefix allows."""

import hashlib
from typing import get_args

import pytest

from lockd.access.authorization import AccessPolicy
from lockd.config import Auth, CertificateGrant, DeclaredToken
from lockd.machine import commands as c
from lockd.machine.outcomes import Refusal, Registered, Released
from lockd.serving.errors import Reason, Refused
from lockd.serving.identity import Identity
from tests.machine.driver import Machine, call, free_key, lock, request

SECRET = "lockd_" + "s" * 43  # it looks like a secret, but opens nothing
X = c.Mode.EXCLUSIVE


def hashed(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()


def declared(name="ann", role="admin", *, secret=SECRET, prefixes=()):
    return DeclaredToken(name=name, role=role, prefixes=prefixes, sha256=hashed(secret))


def authority_of(*tokens, certificates=(), machine=None) -> AccessPolicy:
    state = (machine or Machine()).state
    return AccessPolicy(Auth(tokens=tokens, certificates=certificates), lambda: state)


def created(machine, secret, *, name="ci", role=c.Role.LOCK, prefixes=("ci/",), by="ops"):
    asked = request(free_key(caller=by))
    ask = c.CreateCredential(call=call(), request=asked, name=name, role=role, prefixes=prefixes, sha256=hashed(secret))
    return machine.run(ask).id


# -- identities


def test_access_token_from_the_config_authenticates_as_its_configured_name():
    authority = authority_of(declared("ops"), declared("ci", secret="t" * 40))
    assert authority.of_secret(SECRET).name == "ops"
    assert authority.of_secret("t" * 40).name == "ci"


def test_access_token_created_at_runtime_authenticates_until_it_is_revoked():
    machine = Machine()
    id = created(machine, SECRET)
    authority = authority_of(machine=machine)
    assert authority.of_secret(SECRET) == Identity("ci", f"token:{id}")
    assert authority.is_valid(f"token:{id}")
    machine.run(c.RevokeCredential(call=call(), id=id))
    assert not authority.is_valid(f"token:{id}")
    with pytest.raises(Refused, match="revoked") as refused:
        authority.of_secret(SECRET)
    assert refused.value.reason is Reason.UNAUTHENTICATED


def test_creating_a_token_is_denied_when_auth_is_disabled():
    machine = Machine()
    ask = c.CreateCredential(
        call=call(), request=request(), name="ci", role=c.Role.ADMIN, prefixes=(), sha256=hashed(SECRET)
    )
    with pytest.raises(Refused, match="authentication is disabled") as refused:
        AccessPolicy(None, lambda: machine.state).check("", ask)
    assert refused.value.reason is Reason.PERMISSION_DENIED


def test_token_created_while_auth_was_disabled_is_invalid():
    machine = Machine()
    id = created(machine, SECRET, by="")
    authority = authority_of(machine=machine)
    assert not authority.is_valid(f"token:{id}")
    assert authority.identities() == frozenset()
    with pytest.raises(Refused, match=f"access token {id} is invalid: .* Ask an admin for a new one") as refused:
        authority.of_secret(SECRET)
    assert refused.value.reason is Reason.UNAUTHENTICATED


@pytest.mark.parametrize("secret", ["", "wrong", SECRET + "x", SECRET[:-1], "\udcff", hashed(SECRET).hex()])
def test_unknown_access_token_is_refused_and_not_echoed_in_the_error(secret):
    with pytest.raises(Refused) as refused:
        authority_of(declared()).of_secret(secret)
    assert refused.value.reason is Reason.UNAUTHENTICATED
    assert not secret or secret not in str(refused.value)


def test_access_token_is_invalid_once_removed_from_the_config():
    authority = authority_of(declared())
    credential = authority.of_secret(SECRET).credential
    authority.declare(Auth(tokens=(declared(secret="n" * 40),)))
    assert not authority.is_valid(credential)
    assert authority.of_secret("n" * 40).name == "ann"


def test_certificate_authenticates_only_if_it_has_a_grant():
    authority = authority_of(certificates=(CertificateGrant(name="backup", role="lock"),))
    assert authority.of_certificate("backup") == Identity("backup", "cert:backup")
    with pytest.raises(Refused, match=r"auth.certificates .* does not list stranger"):
        authority.of_certificate("stranger")


@pytest.mark.parametrize("name", ["", "a b", "ä", "x" * 65, "-dash", "a\nb"])
def test_certificate_with_invalid_identity_name_is_refused(name):
    with pytest.raises(Refused, match="is not a valid identity"):
        AccessPolicy(None, lambda: Machine().state).of_certificate(name)


# -- permissions

READING: list[c.Command] = [
    c.IsLocked(call=call(), name="ci/a"),
    c.Get(call=call(), name="ci/a"),
    c.ListHolds(call=call(), prefix="ci/"),
    c.CheckToken(call=call(), name="ci/a", token=1),
    c.ListHolds(call=call(), token=1),
    c.ListRegistered(call=call(), kind=c.RegistryKind.CLIENT, name="db/ann"),
    c.ListRegistered(call=call(), kind=c.RegistryKind.RESOURCE, name="ci/a"),
    c.ListRegistered(call=call(), kind=c.RegistryKind.RESOURCE),
]
LOCKING: list[c.Command] = [
    lock("ci/a", "ci/b"),
    c.Release(call=call(), request=request(), token=1),
    c.Release(call=call(), request=request(), name="ci/a", by_name=True),
    c.Release(call=call(), request=request(), name="db/a", token=1),
    c.Cancel(call=call(), key=request().key),
    c.Renew(call=call(), caller="ann", token=1, ttl_ms=5_000),
    c.OpenSession(call=call(), request=request(), ttl_ms=5_000),
    c.KeepAlive(call=call(), caller="ann", session=1),
    c.CloseSession(call=call(), caller="ann", session=1),
    c.Register(call=call(), kind=c.RegistryKind.CLIENT, name="db/ann"),
    c.Register(call=call(), kind=c.RegistryKind.RESOURCE, name="ci/a"),
    c.Unregister(call=call(), kind=c.RegistryKind.CLIENT, id=99),
]
BREAKING: list[c.Command] = [c.Release(call=call(), request=request(), token=1, name="ci/a", force=True)]
MANAGING: list[c.Command] = [
    c.CreateCredential(call=call(), request=request(), name="new", role=c.Role.READ, sha256=b"h" * 32),
    c.RevokeCredential(call=call(), id=1),
    c.ListCredentials(call=call()),
]
OUTSIDE = [
    c.IsLocked(call=call(), name="ci"),
    c.Get(call=call(), name="db/a"),
    c.ListHolds(call=call(), prefix="c"),
    c.ListHolds(call=call()),
    c.CheckToken(call=call(), name="db/a", token=1),
    lock("ci/a", "db/a"),
    c.ListHolds(call=call(), token=1, prefix="db/"),
    c.Register(call=call(), kind=c.RegistryKind.RESOURCE, name="db/a"),
    c.ListRegistered(call=call(), kind=c.RegistryKind.RESOURCE, name="db/a"),
]


def denied(authority: AccessPolicy, command):
    credential = authority.of_secret(SECRET).credential
    try:
        authority.check(credential, command)
    except Refused as refused:
        assert authority.authorize_proposal(credential, command) is Refusal.DENIED, "a leader says the same"
        return refused.reason
    assert authority.authorize_proposal(credential, command) is None
    return None


@pytest.mark.parametrize(
    ("role", "allowed", "refused"),
    [
        ("read", READING, LOCKING + BREAKING + MANAGING),
        ("lock", READING + LOCKING, BREAKING + MANAGING),
        ("admin", READING + LOCKING + BREAKING + MANAGING, []),
    ],
)
def test_each_role_is_allowed_only_its_own_commands(role, allowed, refused):
    authority = authority_of(declared(role=role))
    assert {denied(authority, command) for command in allowed} == {None}
    assert {denied(authority, command) for command in refused} <= {Reason.PERMISSION_DENIED}


OF_OTHERS: list[c.Command] = [
    lock("a", req=request(free_key(caller="eve"))),
    c.Release(call=call(), request=request(free_key(caller="eve")), token=1),
    c.OpenSession(call=call(), request=request(free_key(caller="eve")), ttl_ms=5_000),
    c.Cancel(call=call(), key=free_key(caller="eve")),
    c.Renew(call=call(), caller="eve", token=1, ttl_ms=5_000),
    c.KeepAlive(call=call(), caller="eve", session=1),
    c.CloseSession(call=call(), caller="eve", session=1),
]


@pytest.mark.parametrize("command", OF_OTHERS, ids=lambda each: type(each).__name__)
def test_command_on_behalf_of_another_identity_is_denied(command):
    """A correct node never builds such a command."""
    assert denied(authority_of(declared()), command) is Reason.PERMISSION_DENIED


NODES_OWN = {c.OpenNode, c.Withdraw, c.Barrier, c.Deny}


@pytest.mark.parametrize("kind", get_args(c.Command))
def test_only_internal_commands_are_authorized_without_a_credential(kind):
    ask = kind(**dict.fromkeys(kind.__struct_fields__))  # whatever it says
    expected = None if kind in NODES_OWN else Refusal.UNKNOWN_CALLER
    assert authority_of(declared()).authorize_proposal("", ask) is expected


@pytest.mark.parametrize("command", OUTSIDE, ids=lambda each: type(each).__name__)
def test_names_outside_allowed_prefixes_are_denied(command):
    machine = Machine()
    machine.hold("ci/a")
    authority = authority_of(declared(role="admin", prefixes=("ci/", "x")), machine=machine)
    assert denied(authority, command) is Reason.PERMISSION_DENIED
    assert {denied(authority, each) for each in READING + LOCKING + BREAKING} == {None}
    assert {denied(authority, each) for each in MANAGING} == {Reason.PERMISSION_DENIED}


def test_restricted_admin_cannot_break_a_hold_that_spans_other_prefixes():
    machine = Machine()
    token = machine.hold("ci/a", "db/a")
    authority = authority_of(declared(prefixes=("ci/",)), machine=machine)
    ask = c.Release(call=call(), request=request(), token=token, force=True)
    assert denied(authority, ask) is Reason.PERMISSION_DENIED
    assert denied(authority_of(declared(), machine=machine), ask) is None


def test_prefix_restricted_admin_cannot_force_release_with_a_fencing_token_not_yet_issued():
    """Fencing tokens are sequential, so the next one may belong to any lock by the time the command is applied."""
    machine = Machine()
    ended = machine.hold("db/a")
    machine.run(c.Release(call=call(), request=request(), token=ended, force=True))
    authority = authority_of(declared(prefixes=("ci/",)), machine=machine)
    for name in ("", "ci/a"):
        ask = c.Release(call=call(), request=request(), token=ended + 1, name=name, force=True)
        assert denied(authority, ask) is Reason.PERMISSION_DENIED
        assert denied(authority_of(declared(), machine=machine), ask) is None
    assert denied(authority, c.Release(call=call(), request=request(), token=ended, force=True)) is None


def test_denied_break_does_not_reveal_hidden_lock_names():
    machine = Machine()
    token = machine.hold("ci/a", "db/a")
    authority = authority_of(declared(prefixes=("ci/",)), machine=machine)
    ask = c.Release(call=call(), request=request(), token=token, name="ci/a", force=True)
    with pytest.raises(Refused, match=f"^hold {token} is outside the prefixes of ann: 'ci/'$"):
        authority.check(authority.of_secret(SECRET).credential, ask)


def registered(machine, *names, kind=c.RegistryKind.RESOURCE):
    """Registers the names and returns their IDs."""
    return [machine.run(c.Register(call=call(), kind=kind, name=name)).entries[0][0] for name in names]


def unregister(id, kind=c.RegistryKind.RESOURCE):
    return c.Unregister(call=call(), kind=kind, id=id)


def test_caller_cannot_unregister_a_resource_name_outside_its_allowed_prefixes():
    machine = Machine()
    inside, outside = registered(machine, "ci/a", "db/a")
    authority = authority_of(declared(role="lock", prefixes=("ci/",)), machine=machine)
    assert denied(authority, unregister(inside)) is None
    assert denied(authority, unregister(outside)) is Reason.PERMISSION_DENIED
    assert denied(authority, unregister(outside, c.RegistryKind.CLIENT)) is None, "there is no such client"
    assert denied(authority_of(declared(role="lock"), machine=machine), unregister(outside)) is None
    with pytest.raises(Refused, match=f"^resource {outside} is outside the prefixes of ann: 'ci/'$"):
        authority.check(authority.of_secret(SECRET).credential, unregister(outside))


def test_prefix_restricted_caller_cannot_unregister_a_resource_id_not_yet_assigned():
    """As with fencing tokens, the next ID may belong to any name by the time the command is applied."""
    machine = Machine()
    (last,) = registered(machine, "ann", kind=c.RegistryKind.CLIENT)
    authority = authority_of(declared(role="lock", prefixes=("ci/",)), machine=machine)
    assert denied(authority, unregister(last + 1)) is Reason.PERMISSION_DENIED
    machine.run(unregister(last, c.RegistryKind.CLIENT))
    assert denied(authority, unregister(last)) is None, "ids are not used again"


def shown(authority, machine, command):
    return authority.redact_outcome(authority.of_secret(SECRET).credential, command, machine.run(command))


@pytest.mark.parametrize(("prefixes", "seen"), [(("ci/",), ["ci/a"]), ((), ["ci/a", "db/a"]), (("x",), [])])
def test_lookup_by_fencing_token_shows_only_names_within_the_prefixes(prefixes, seen):
    machine = Machine()
    token = machine.hold("db/a", "ci/a")
    authority = authority_of(declared(prefixes=prefixes), machine=machine)
    page = shown(authority, machine, c.ListHolds(call=call(), token=token, limit=1))
    assert ([holder.name for holder in page.holders], page.next) == (seen, "")


def test_access_token_prefixes_filter_the_list_of_registered_resources_but_not_of_clients():
    machine = Machine()
    registered(machine, "db/a", "ci/a", "db/b")
    registered(machine, "db/ann", kind=c.RegistryKind.CLIENT)
    authority = authority_of(declared(prefixes=("ci/",)), machine=machine)
    page = shown(authority, machine, c.ListRegistered(call=call(), kind=c.RegistryKind.RESOURCE, limit=2))
    assert page == Registered(c.RegistryKind.RESOURCE, ((2, "ci/a"),))
    page = shown(authority, machine, c.ListRegistered(call=call(), kind=c.RegistryKind.RESOURCE, after=2))
    assert page == Registered(c.RegistryKind.RESOURCE, ())
    page = shown(authority, machine, c.ListRegistered(call=call(), kind=c.RegistryKind.RESOURCE, id=1))
    assert page == Registered(c.RegistryKind.RESOURCE, ())
    page = shown(authority, machine, c.ListRegistered(call=call(), kind=c.RegistryKind.CLIENT))
    assert page == Registered(c.RegistryKind.CLIENT, ((4, "db/ann"),))


def test_page_cursor_does_not_reveal_hidden_resources(monkeypatch):
    """The page ends at the same ID, whichever IDs the hidden resources have."""
    monkeypatch.setattr("lockd.access.authorization.IDS_PER_PAGE", 4)
    machine = Machine()
    registered(machine, "ci/a", "db/a", "db/b", "ci/b", "db/c", "db/d", "db/e", "db/f", "ci/c")
    authority = authority_of(declared(prefixes=("ci/",)), machine=machine)

    def pages(limit):
        after, found = 0, []
        while True:
            ask = c.ListRegistered(call=call(), kind=c.RegistryKind.RESOURCE, after=after, limit=limit)
            page = shown(authority, machine, ask)
            found.append(([name for _, name in page.entries], page.next))
            if not page.next:
                return found
            after = page.next

    expected = [(["ci/a", "ci/b"], 4), ([], 8), (["ci/c"], 0)]
    assert pages(2) == expected
    for id in (2, 3, 5, 8):
        machine.run(unregister(id))
    assert pages(2) == expected
    assert pages(1) == [(["ci/a"], 1), (["ci/b"], 5), (["ci/c"], 0)]


def answered(authority, machine, command):
    """Masks, runs and redacts a command in the same way as admission."""
    credential = authority.of_secret(SECRET).credential
    veiled = authority.mask_command(credential, command)
    authority.check(credential, veiled)
    return authority.redact_outcome(credential, veiled, machine.run(veiled))


def breaks(token, **fields):
    return c.Release(call=call(), request=request(), token=token, force=True, **fields)


def test_resource_or_lock_outside_the_allowed_prefixes_appears_not_to_exist():
    machine = Machine()
    (resource,) = registered(machine, "db/a")
    machine.hold("ci/a")
    token = machine.hold("db/a", req=request(free_key(caller="eve")))
    machine.run(unregister(registered(machine, "db/gone")[0]))
    machine.run(breaks(machine.hold("db/gone")))
    authority = authority_of(declared(prefixes=("ci/",)), machine=machine)
    assert answered(authority, machine, unregister(resource)) == answered(authority, machine, unregister(resource + 1))
    for name in ("", "ci/a"):
        theirs, gone = (answered(authority, machine, breaks(number, name=name)) for number in (token, token + 1))
        assert theirs == gone
    assert resource in machine.state.registry
    assert token in machine.state.holds


@pytest.mark.parametrize("force", [False, True])
def test_caller_can_release_its_own_hold_after_its_prefixes_are_narrowed(force):
    machine = Machine()
    token = machine.hold("db/a")
    authority = authority_of(declared(prefixes=("ci/",)), machine=machine)
    ask = c.Release(call=call(), request=request(), token=token, name="" if force else "db/a", force=force)
    assert answered(authority, machine, ask) == Released(token, 0)


def test_breaking_a_lock_outside_the_allowed_prefixes_reports_the_missing_admin_role():
    machine = Machine()
    token = machine.hold("db/a")
    authority = authority_of(declared(role="lock", prefixes=("ci/",)), machine=machine)
    with pytest.raises(Refused, match="has the role lock; this requires admin"):
        answered(authority, machine, breaks(token))


def test_read_role_sees_only_lock_names_within_its_allowed_prefixes():
    authority = authority_of(declared(role="read", prefixes=("ci/",)))
    credential = authority.of_secret(SECRET).credential
    authority.check_read(credential, "ci/a")
    with pytest.raises(Refused, match="outside the prefixes"):
        authority.check_read(credential, "")
    assert authority.may_see(credential, "ci/a")
    assert not authority.may_see(credential, "db/a")


@pytest.mark.parametrize(
    "credential",
    ["", "token:1", "token:", "token:x", "token:" + "9" * 5000, "file:" + "0" * 32, "cert:eve", "nonsense"],
)
def test_unknown_credential_is_unauthenticated(credential):
    authority = authority_of(declared())
    assert authority.authorize_proposal(credential, READING[0]) is Refusal.UNKNOWN_CALLER
    with pytest.raises(Refused) as refused:
        authority.check_valid(credential)
    assert refused.value.reason is Reason.UNAUTHENTICATED


def test_permission_error_names_the_role_or_the_prefixes():
    authority = authority_of(declared("ci", "read", prefixes=("ci/",)))
    credential = authority.of_secret(SECRET).credential
    with pytest.raises(Refused, match="^ci has the role read; this requires lock$"):
        authority.check(credential, lock("ci/a"))
    with pytest.raises(Refused, match="^'db/a' is outside the prefixes of ci: 'ci/'$"):
        authority.check(credential, c.IsLocked(call=call(), name="db/a"))


def test_commands_need_no_credential_when_auth_is_disabled():
    authority = AccessPolicy(None, lambda: Machine().state)
    for command in [*READING, *LOCKING, *BREAKING, *MANAGING]:
        if not isinstance(command, c.CreateCredential):
            authority.check("", command)
        assert authority.authorize_proposal("", command) is None
    authority.check_read("", "")
    assert authority.may_see("", "anything")


def test_lagging_leader_authorizes_a_forwarded_takeover_of_a_lock_it_does_not_know_about_yet():
    authority = authority_of(declared("ci", "lock", prefixes=("ci/",)))
    credential = authority.of_secret(SECRET).credential
    take_over = c.TakeOver(call=call(), request=request(free_key(caller="ci")), token=1, ttl_ms=5_000)
    assert authority.lacks_hold(credential, take_over)
    assert authority.authorize_proposal(credential, take_over) is None
    with pytest.raises(Refused, match="hold 1 does not exist on this node yet"):
        authority.check(credential, take_over)
