"""Checks that ResourceLocker behaves as users of Ensembl's original library expect, without that library's bugs."""

import contextlib
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd_client import LimitReached, LockdClient, OutcomeUnknown, ensembl
from lockd_client._ensembl import resources
from lockd_client._ensembl.uris import without_password
from lockd_client._rpc import registry
from lockd_client.ensembl import Client, LockException, Resource, ResourceLock, ResourceLocker
from tests.client.fake_node import Fail, FakeNode
from tests.support.client_time import ClientClock
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S, eventually

ANN, BOB = "ann@ebi.example", "ProteinFeaturePipeline"
DB = "mysql://user@server:3306/homo_sapiens_core_100_38"


@pytest.fixture
def locker(url: str) -> Iterator[ResourceLocker]:
    """Provides a ResourceLocker, and removes everything that the test leaves behind."""
    with ResourceLocker(url) as locker:
        yield locker
        for lock in locker.get_locks():
            locker.unlock(lock)
        for client in locker.get_clients():
            locker.delete_client(client)
        for resource in locker.get_resources():
            locker.delete_resource(resource)


def ids(locks: list[ResourceLock]) -> list[int]:
    return [lock.resource_lock_id for lock in locks]


# ---- locks


def test_ensembl_lock_reports_its_type_client_and_resource(locker: ResourceLocker) -> None:
    before = datetime.now(UTC).replace(tzinfo=None)
    lock = locker.lock(ANN, DB, "write")
    assert (lock.lock_type, lock.client.name, lock.resource.uri) == ("write", ANN, DB)
    assert lock.resource_lock_id > 0
    assert lock.client.client_id == lock.client_id > 0
    assert lock.resource.resource_id == lock.resource_id > 0
    assert before <= lock.created <= datetime.now(UTC).replace(tzinfo=None)
    assert repr(lock) == (
        f"<ResourceLock(resource_lock_id={lock.resource_lock_id}, lock_type='write', client='{ANN}', resource='{DB}')>"
    )
    assert repr(lock.client) == f"<Client(client_id={lock.client_id}, name='{ANN}')>"
    assert repr(lock.resource) == f"<Resource(resource_id={lock.resource_id}, uri='{DB}')>"
    assert lock.to_dict() == {
        "resource_lock_id": lock.resource_lock_id,
        "lock_type": "write",
        "created": lock.created,
        "client": {"client_id": lock.client_id, "name": ANN},
        "resource": {"resource_id": lock.resource_id, "uri": DB},
    }
    assert locker.get_lock(lock.resource_lock_id) == lock
    assert locker.get_locks() == [lock]


@pytest.mark.slow
def test_read_locks_are_shared_and_have_distinct_ids(locker: ResourceLocker) -> None:
    locks = [locker.lock(name, DB, "read") for name in (ANN, BOB, ANN)]
    assert ids(locker.get_locks(resource_uri=DB)) == sorted(set(ids(locks)))
    locker.unlock(locks[0])
    assert ids(locker.get_locks()) == ids(locks[1:])


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [("write", "read"), ("read", "write"), ("write", "write")])
@pytest.mark.parametrize("who", [ANN, BOB])
def test_conflict_with_a_write_lock_raises_without_waiting(
    locker: ResourceLocker, first: str, second: str, who: str
) -> None:
    """A write lock also conflicts with the same client's other locks."""
    lock = locker.lock(ANN, DB, first)
    with pytest.raises(LockException) as conflict:
        locker.lock(who, DB, second)
    assert str(conflict.value) == (
        f"cannot lock {DB} for {'reading' if second == 'read' else 'writing'}; blocked by: "
        f"{first} lock {lock.resource_lock_id} of {ANN}"
    )
    assert locker.get_locks() == [lock]
    assert locker.lock(who, "another", second)
    locker.unlock(lock)
    assert locker.lock(who, DB, second).resource_lock_id > lock.resource_lock_id


@pytest.mark.slow
def test_conflict_error_lists_three_blockers_and_counts_the_rest(locker: ResourceLocker) -> None:
    for _ in range(5):
        locker.lock(ANN, DB, "read")
    with pytest.raises(LockException, match=f"(read lock [0-9]+ of {ANN}, ){{3}}2 more$"):
        locker.lock(BOB, DB, "write")


@pytest.mark.slow
def test_ensembl_lock_can_be_released_by_id_from_another_resource_locker(locker: ResourceLocker, url: str) -> None:
    first, second = locker.lock(ANN, DB, "read"), locker.lock(ANN, DB, "read")
    with ResourceLocker(url) as another:
        another.unlock(first.resource_lock_id)
        another.unlock(second)
    assert locker.get_locks() == []
    assert locker.get_lock(first.resource_lock_id) is None


@pytest.mark.slow
def test_unlocking_an_unknown_lock_raises_value_error_and_changes_nothing(locker: ResourceLocker) -> None:
    lock, other = locker.lock(ANN, DB, "write"), locker.lock(ANN, "another", "write")
    locker.unlock(lock)
    again = locker.lock(ANN, DB, "write")
    for gone in (lock, lock.resource_lock_id, 10**9, 2**53, 2**70, 0, -1):
        with pytest.raises(ValueError, match="^No lock found for ID "):
            locker.unlock(gone)
        if isinstance(gone, int):
            assert locker.get_lock(gone) is None
    for odd in (None, "1", 1.0, True):
        with pytest.raises(ValueError, match="must be an integer id"):
            locker.unlock(odd)  # type: ignore[arg-type]  # what it is about
    assert locker.get_locks() == [other, again]


@pytest.mark.usefixtures("locker")  # It removes the client and the resource afterwards.
def test_ensembl_lock_has_no_ttl_and_stays_held_after_its_resource_locker_closes(url: str, client: LockdClient) -> None:
    with ResourceLocker(url) as locker:
        lock = locker.lock(ANN, DB, "write")
    (holder,) = client.holders(DB)
    assert (holder.token, holder.owner, holder.ttl, holder.session_id) == (lock.resource_lock_id, ANN, 0, 0)
    with ResourceLocker(url) as another:
        assert another.get_lock(lock.resource_lock_id) == lock
        another.unlock(lock)


@pytest.mark.slow
def test_ensembl_locker_lists_only_locks_that_match_every_filter(locker: ResourceLocker) -> None:
    a_read, a_write = locker.lock(ANN, DB, "read"), locker.lock(ANN, "another", "write")
    b_read = locker.lock(BOB, DB, "read")
    assert locker.get_locks(client_name=ANN) == [a_read, a_write]
    assert locker.get_locks(resource_uri=DB) == [a_read, b_read]
    assert locker.get_locks(lock_type="read") == [a_read, b_read]
    assert locker.get_locks(lock_type="write") == [a_write]
    assert locker.get_locks(client_name=BOB, resource_uri=DB, lock_type="read") == [b_read]
    assert locker.get_locks(client_name=None, resource_uri=None, lock_type=None) == [a_read, a_write, b_read]
    nothing: list[dict[str, Any]] = [
        {"client_name": "nobody"},
        {"client_name": ""},
        {"client_name": "x" * 1000},
        {"resource_uri": "nothing"},
        {"resource_uri": ""},
        {"resource_uri": "x" * 1000},
        {"resource_uri": DB[:-1]},
        {"lock_type": "exclusive"},
        {"lock_type": ["read"]},
        {"client_name": BOB, "resource_uri": "another"},
    ]
    for filters in nothing:
        assert locker.get_locks(**filters) == []
    with pytest.raises(TypeError):
        locker.get_locks(client=ANN)  # type: ignore[call-arg]  # else a slip of the pen would list everything


@pytest.mark.slow
def test_ensembl_locker_lists_all_locks_clients_and_resources_when_results_are_paginated(
    locker: ResourceLocker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry, "PAGE", 3)
    locks = [locker.lock(f"client {number % 4}", f"db{number}", "write") for number in range(resources.LOOKUPS_MAX + 1)]
    assert locker.get_locks() == locks
    assert locker.get_resources() == [lock.resource for lock in locks]
    assert locker.get_clients() == [lock.client for lock in locks[:4]]


@pytest.mark.parametrize(
    ("client_name", "resource_uri", "lock_type", "said"),
    [
        (ANN, DB, "exclusive", "Unsupported lock_type: 'exclusive'; it must be 'read' or 'write'"),
        (ANN, DB, "READ", "Unsupported lock_type"),
        (ANN, DB, None, "Unsupported lock_type"),
        (ANN, DB, ["read"], "Unsupported lock_type"),
        ("", DB, "read", "client_name has 0 characters; it must have 1 to 64"),
        ("x" * 65, DB, "read", "client_name has 65 characters"),
        (None, DB, "read", "client_name must be a string of 1 to 64 characters, not None"),
        ("a\nb", DB, "read", "owner has the control character U[+]000A"),
        (ANN, "", "read", "resource_uri has 0 bytes; it must have 1 to 512"),
        (ANN, "ä" * 257, "read", "resource_uri has 514 bytes"),
        (ANN, 5, "read", "resource_uri must be a string of 1 to 512 bytes, not 5"),
        (ANN, "a\0", "read", "name has the control character U[+]0000"),
        (ANN, "\ud800", "read", "resource_uri must be valid UTF-8"),
    ],
)
@pytest.mark.slow_but_first
def test_ensembl_lock_with_invalid_arguments_raises_value_error_and_creates_nothing(
    locker: ResourceLocker, client_name: Any, resource_uri: Any, lock_type: Any, said: str
) -> None:
    with pytest.raises(ValueError, match=said):
        locker.lock(client_name, resource_uri, lock_type)
    assert locker.get_locks() == []
    assert locker.get_clients() == []
    assert locker.get_resources() == []


def test_ensembl_locker_accepts_a_client_name_and_resource_uri_of_maximum_length(locker: ResourceLocker) -> None:
    lock = locker.lock("\U0001f512" * 64, "ä" * 256, "write")
    assert locker.get_locks() == [lock]


# ---- other holds on the same names


@pytest.mark.slow
def test_ensembl_locker_respects_and_lists_locks_taken_with_the_native_client(
    locker: ResourceLocker, client: LockdClient
) -> None:
    token = client.try_lock(DB, ttl=60, owner="handover:4711").token
    with pytest.raises(LockException, match=f"write lock {token} of handover:4711$"):
        locker.lock(ANN, DB, "read")
    lock = locker.get_lock(token)
    assert lock is not None
    assert (lock.lock_type, lock.client, lock.resource) == ("write", Client(0, "handover:4711"), Resource(0, DB))
    assert abs(lock.created - datetime.now(UTC).replace(tzinfo=None)) < timedelta(seconds=60)
    assert ids(locker.get_locks(client_name="handover:4711")) == [token]
    assert locker.get_clients() == [], "looking makes no entries"
    locker.unlock(token)
    assert client.is_locked(DB) is False


@pytest.mark.parametrize("created", ["yesterday", "2026-11-26T12:00:00+00:00", ""])
def test_ensembl_locker_ignores_an_invalid_creation_time_in_lock_metadata(
    locker: ResourceLocker, client: LockdClient, created: str
) -> None:
    token = client.try_lock(DB, ttl=60, metadata={ensembl.CREATED: created}).token
    lock = locker.get_lock(token)
    assert lock is not None
    assert abs(lock.created - datetime.now(UTC).replace(tzinfo=None)) < timedelta(seconds=60)


@pytest.mark.slow
def test_ensembl_locker_lists_a_multi_name_lock_as_one_lock_per_name_with_the_same_id(
    locker: ResourceLocker, client: LockdClient
) -> None:
    resource = locker.get_resource("b")
    with client.lock_all(["b", ("a", True)], owner=ANN) as held:
        locks = locker.get_locks()
        assert [(lock.resource_lock_id, lock.resource, lock.lock_type) for lock in locks] == [
            (held.token, Resource(0, "a"), "read"),
            (held.token, resource, "write"),
        ]
        found = locker.get_lock(held.token or 0)
        assert found is not None
        assert found.resource == locks[0].resource


@pytest.mark.slow
def test_read_lock_is_refused_while_a_writer_waits(locker: ResourceLocker, client: LockdClient) -> None:
    lock = locker.lock(ANN, DB, "read")
    writer = client.lock(DB, ttl=60)
    thread = threading.Thread(target=writer.acquire)
    thread.start()
    eventually(lambda: client.get(DB).waiters_count == 1)
    with pytest.raises(LockException, match=f"read lock {lock.resource_lock_id} of {ANN}, 1 waiting$"):
        locker.lock(ANN, DB, "read")
    locker.unlock(lock)
    thread.join(TIMEOUT_S)
    writer.release()


# ---- clients and resources


@pytest.mark.slow
def test_ensembl_locker_creates_fetches_lists_and_deletes_clients(locker: ResourceLocker) -> None:
    ann, bob = locker.get_client(ANN), locker.get_client(BOB)
    assert (ann.name, ann.to_dict()) == (ANN, {"client_id": ann.client_id, "name": ANN})
    assert locker.get_client(ANN) == locker.get_client(ann.client_id) == locker.get_client_by_id(ann.client_id) == ann
    assert locker.get_clients() == [ann, bob]
    locker.delete_client(ANN)
    assert locker.get_client_by_id(ann.client_id) is None
    locker.delete_client(bob.client_id)
    assert locker.get_clients() == []
    again = locker.get_client(ANN)
    assert again.client_id > bob.client_id, "an id is never used again"
    locker.delete_client(again)
    for gone in (ann, again, ANN, BOB, ann.client_id, "", 0, -1, 2**64):
        with pytest.raises(ValueError, match="^No client found for "):
            locker.delete_client(gone)


@pytest.mark.slow
def test_resources_can_be_created_fetched_listed_and_deleted(locker: ResourceLocker) -> None:
    first, second = locker.get_resource(DB), locker.get_resource(ANN)
    assert (first.uri, first.to_dict()) == (DB, {"resource_id": first.resource_id, "uri": DB})
    assert locker.get_resource(DB) == locker.get_resource(first.resource_id) == first
    assert locker.get_resource_by_id(first.resource_id) == first
    assert locker.get_client_by_id(first.resource_id) is None
    assert locker.get_resources() == [first, second]
    locker.delete_resource(first)
    locker.delete_resource(ANN)
    assert locker.get_resources() == []
    assert locker.get_resource(second.resource_id) is None
    for gone in (first, DB, second.resource_id):
        with pytest.raises(ValueError, match="^No resource found for "):
            locker.delete_resource(gone)


@pytest.mark.slow
def test_client_or_resource_with_active_locks_cannot_be_deleted(locker: ResourceLocker) -> None:
    """Otherwise a listing would find a lock without a client."""
    lock = locker.lock(ANN, DB, "read")
    for client in (ANN, lock.client_id, lock.client):
        with pytest.raises(LockException, match=f"^Client {ANN} has active locks$"):
            locker.delete_client(client)
    for resource in (DB, lock.resource_id, lock.resource):
        with pytest.raises(LockException, match=f"^Resource {DB} has active locks$"):
            locker.delete_resource(resource)
    assert locker.get_locks() == [lock]
    locker.unlock(lock)
    locker.delete_client(ANN)
    locker.delete_resource(DB)
    assert locker.lock(ANN, DB, "read").client_id > lock.client_id


@pytest.mark.slow
def test_client_id_of_a_held_lock_stays_valid_during_concurrent_deletes(locker: ResourceLocker, url: str) -> None:
    is_over = threading.Event()

    def delete() -> None:
        with ResourceLocker(url) as another:
            while not is_over.is_set():
                with contextlib.suppress(ValueError, LockException):
                    another.delete_client(ANN)

    thread = threading.Thread(target=delete)
    thread.start()
    try:
        for _ in range(60):
            lock = locker.lock(ANN, DB, "write")
            assert locker.get_client_by_id(lock.client_id) == lock.client
            assert locker.get_lock(lock.resource_lock_id) == lock
            locker.unlock(lock)
            eventually(lambda: locker.get_clients() == [], every_s=0.001)
    finally:
        is_over.set()
        thread.join(TIMEOUT_S)


def test_ensembl_locker_rejects_invalid_client_and_resource_names_without_storing_them(locker: ResourceLocker) -> None:
    odd: Any
    for odd, said in (
        ("", "0 characters"),
        ("x" * 65, "65 char"),
        ("a\n", "U[+]000A"),
        (None, "an integer id"),
        (True, "an integer id"),
    ):
        with pytest.raises(ValueError, match=said):
            locker.get_client(odd)
    for odd, said in (
        ("", "0 bytes"),
        ("x" * 513, "513 bytes"),
        ("a\n", "U[+]000A"),
        (None, "an integer id"),
        (1.5, "an integer id"),
    ):
        with pytest.raises(ValueError, match=said):
            locker.get_resource(odd)
    assert locker.get_clients() == []
    assert locker.get_resources() == []


def test_ensembl_lock_is_released_if_acquiring_it_raises_outcome_unknown(client_clock: ClientClock) -> None:
    with FakeNode() as node, ResourceLocker(f"lockd://127.0.0.1:{node.port}?timeout={0.4}") as locker:
        assert locker.get_locks() == []
        node.after.extend([Fail(grpc.StatusCode.UNAVAILABLE)] * 200)
        with client_clock.running(after=lambda: node.holds), pytest.raises(OutcomeUnknown):
            locker.lock(ANN, DB, "write")
        assert node.state.last_token == 1
        node.after.clear()
        client_clock.advance_until(lambda: not node.holds)


@pytest.mark.slow
def test_ensembl_lock_is_released_if_the_client_and_resource_registry_is_full(tmp_path: Path) -> None:
    with (
        running(tmp_path, 1, settings={"limits": {"registered_max": 1}}) as cluster,
        ResourceLocker(f"lockd://{cluster.nodes[1].endpoint}") as locker,
    ):
        with pytest.raises(LimitReached, match="registered_max: 1 of 1"):
            locker.lock(ANN, DB, "write")
        eventually(lambda: locker.get_locks() == [])


@pytest.mark.slow
def test_ensembl_lock_error_under_a_frozen_prefix_names_the_prefix_and_reason(locker: ResourceLocker, url: str) -> None:
    with LockdClient(url.removeprefix("lockd://")) as client:
        token = client.freeze("mysql://", reason="disk swap", owner="ops")
        with pytest.raises(LockException) as conflict:
            locker.lock(ANN, DB, "read")
        assert client.thaw("mysql://")
    assert str(conflict.value).endswith(f"blocked by: write lock {token} of ops on the prefix 'mysql://' (disk swap)")


# ---- passwords

DIGEST = "sha256:" + 32 * "0f"


@pytest.mark.parametrize(
    ("uri", "name"),
    [
        *(
            (f"mysql://user:{password}@server:3306/genes", "mysql://user@server:3306/genes")
            for password in ("secret", "1234", "a%40b", "a@b", "@b", "a:b", "a/b", "a?b", "#b", "1#b", "a b", "1,2")
        ),
        ("mysql+pymysql://ann@ebi:secret@[::1]/genes", "mysql+pymysql://ann@ebi@[::1]/genes"),
        *(
            (f"mysql://user:{password}@server/genes", "mysql://user@server/genes")
            for password in ("/ab=", "12/ab", "a@b/c", "a;pwd=b", "1;a=b", "12?ab")
        ),
        ("jdbc:sqlserver://server:1433;user=a@b;password=c@d", "jdbc:sqlserver://server:1433;user=a@b"),
        ("Server=a; PWD={b;}}c};Database=d", "Server=a;Database=d"),
        ("postgresql://server/genes?sslpassword=a", "postgresql://server/genes"),
        ("postgresql://server/genes?password=a&b&ssl=1", "postgresql://server/genes?ssl=1"),
        (f"docker://user:secret@server/vep:110@{DIGEST}", f"docker://user@server/vep:110@{DIGEST}"),
        ("ssh://ann@ebi:secret@server/repo@v1", "ssh://ann@ebi@server/repo@v1"),
        ("redis://:secret@server", "redis://@server"),
        ("sftp://user:secret@server/mail/a@b", "sftp://user@server/mail/a@b"),
        ("jdbc:mysql://server/genes?user=a&password=secret&ssl=1", "jdbc:mysql://server/genes?user=a&ssl=1"),
        ("postgresql://server:5432/genes?PWD=a@b", "postgresql://server:5432/genes"),
    ],
)
def test_resource_name_is_the_uri_without_its_password(uri: str, name: str) -> None:
    assert without_password(uri) == name


@pytest.mark.parametrize(
    "uri",
    [
        DB,
        "MySQL://ensro:@Server:3306/genes/?",
        "https://server:8080/mail/a@b?to=c@d&&password=",
        "mongodb://one:27017,two:27017/genes?user=a@b",
        "mysql://[::1]:3306/a@b",
        "mysql://server:3306/a@b",
        "postgresql://server:5432/genes?user=a@b&sslcert=/c@d/e",
        "jdbc:sqlserver://server:1433;database=genes;user=ann@server",
        "https://server:8080/a@b/c",
        "sqlite:///C:/a@b.db",
        "nfs://server:/export@monday",
        "/data/a:b@c?password=d",
        f"docker://vep:release_110@{DIGEST}",
        f"docker://vep:110@{DIGEST}",
        f"oras://server:5000/vep:110@{DIGEST}",
        "git+ssh://git@server:ensembl/vep@v1",
        "https://server:8080?to=a@b",
    ],
)
def test_resource_name_is_exactly_the_uri_if_that_has_no_password(uri: str) -> None:
    assert without_password(uri) == uri


def test_every_method_treats_a_uri_with_a_password_as_the_one_without(locker: ResourceLocker) -> None:
    uri = DB.replace("user@", "user:s3cr3t@")
    lock = locker.lock(ANN, uri, "write")
    assert lock.resource.uri == DB
    assert locker.get_locks(resource_uri=uri) == [lock]
    assert locker.get_resource(uri) == lock.resource
    with pytest.raises(LockException):
        locker.lock(BOB, DB, "read")
    locker.unlock(lock)
    locker.delete_resource(uri)
    assert locker.get_resources() == []


def test_errors_of_the_locker_do_not_repeat_a_password(locker: ResourceLocker) -> None:
    uri: Any = DB.replace("user@", "user:s3cr3t@")
    locker.lock(ANN, uri, "write")
    for mistake in (
        lambda: locker.lock(BOB, uri, "write"),
        lambda: locker.lock(BOB, "write", uri),
        lambda: locker.lock(BOB, uri.encode(), "write"),
        lambda: locker.unlock(uri),
        lambda: locker.delete_resource(uri),
        lambda: locker.delete_resource(uri + "_other"),
        lambda: ResourceLocker("lockd://user:a?s3cr3t@db1"),
    ):
        with pytest.raises((ValueError, LockException)) as raised:
            mistake()
        assert "s3cr3t" not in str(raised.value)


def test_error_does_not_repeat_a_password_that_an_earlier_release_stored(lockd_server, monkeypatch) -> None:
    monkeypatch.setattr("lockd.access.passwords.find_password", lambda _text: None)
    with ResourceLocker(f"lockd://{lockd_server.endpoint}") as locker:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(resources, "without_password", str)
            lock = locker.lock(ANN, DB.replace("user@", "user:s3cr3t@"), "write")
        assert "s3cr3t" in lock.resource.uri
        with pytest.raises(LockException, match=f"Resource {DB} has active locks"):
            locker.delete_resource(lock.resource)
