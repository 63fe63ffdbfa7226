"""Callers without a valid access token, or without permission, are refused on every method and at every node.

tests/raft/test_denials.py covers a leader that gets a command from a node which has not yet applied a revocation.
"""

import hashlib
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

import grpc
import pytest

from lockd_client import LockdClient
from lockd_client._rpc import methods
from lockd_client.proto import lockapi_pb2
from lockd_client.proto import lockd_pb2 as pb
from tests.integration.raw import CALL_S, OPTIONS, reason_of
from tests.support.cluster import Cluster, new_secret, running
from tests.support.eventually import eventually
from tests.support.tiers import mostly_long

pytestmark = pytest.mark.slow

UNAUTHENTICATED, DENIED = "UNAUTHENTICATED", "PERMISSION_DENIED"


class Call(NamedTuple):
    method: methods.Method[Any, Any]
    request: Any


def reads(name: str) -> dict[str, Call]:
    stale: Any = {"consistency": pb.STALE}
    return {
        "IsLocked": Call(methods.IS_LOCKED, pb.IsLockedRequest(name=name)),
        "Get": Call(methods.GET, pb.GetRequest(name=name)),
        "List": Call(methods.LIST, pb.ListRequest(prefix=name)),
        "CheckToken": Call(methods.CHECK_TOKEN, pb.CheckTokenRequest(name=name, token=1)),
        "IsLocked, STALE": Call(methods.IS_LOCKED, pb.IsLockedRequest(name=name, **stale)),
        "Get, STALE": Call(methods.GET, pb.GetRequest(name=name, **stale)),
        "List, STALE": Call(methods.LIST, pb.ListRequest(prefix=name, **stale)),
        "ListRegistered": Call(methods.LIST_REGISTERED, pb.ListRegisteredRequest(kind=pb.RESOURCE, name=name)),
        "IsLocked by name": Call(methods.IS_LOCKED_BY_NAME, lockapi_pb2.LockName(name=name)),
        "Watch": Call(methods.WATCH, pb.WatchRequest(prefix=name)),
    }


def writes(name: str) -> dict[str, Call]:
    both = [pb.Want(name=f"{name}/2"), pb.Want(name=f"{name}/3")]
    return {
        "Lock": Call(methods.LOCK, pb.LockRequest(name=f"{name}/1", ttl_ms=60_000)),
        "Lock of a set": Call(methods.LOCK, pb.LockRequest(wants=both, ttl_ms=60_000)),
        "Unlock": Call(methods.UNLOCK, pb.UnlockRequest(token=1, name=name)),
        "Lock by name": Call(methods.LOCK_BY_NAME, lockapi_pb2.LockName(name=f"{name}/4")),
        "Unlock by name": Call(methods.UNLOCK_BY_NAME, lockapi_pb2.LockName(name=f"{name}/4")),
        "Register": Call(methods.REGISTER, pb.RegisterRequest(kind=pb.RESOURCE, name=f"{name}/5")),
    }


def unlock_of(token: int) -> Call:
    return Call(methods.UNLOCK, pb.UnlockRequest(token=token, name="db/held"))


SESSIONS = {
    "OpenSession": Call(methods.OPEN_SESSION, pb.OpenSessionRequest(ttl_ms=10_000)),
    "KeepAlive": Call(methods.KEEP_ALIVE, pb.KeepAliveRequest(session_id=1)),
    "Renew": Call(methods.RENEW, pb.RenewRequest(token=1, ttl_ms=10_000)),
    "Unregister": Call(methods.UNREGISTER, pb.UnregisterRequest(kind=pb.CLIENT, id=2**53)),
}

ADMINS = {
    "CreateToken": Call(
        methods.CREATE_TOKEN, pb.CreateTokenRequest(name="eve", role=pb.ADMIN, secret_sha256=b"e" * 32)
    ),
    "ListTokens": Call(methods.LIST_TOKENS, pb.ListTokensRequest()),
    "RevokeToken": Call(methods.REVOKE_TOKEN, pb.RevokeTokenRequest(token_id=1)),
}

STATUS = {"Status": Call(methods.STATUS, pb.StatusRequest())}


def force(token: int) -> dict[str, Call]:
    return {"Unlock by force": Call(methods.UNLOCK, pb.UnlockRequest(token=token, force=True, reason="mine"))}


class Connection:
    """A connection to one node that sends these `authorization` headers with every call."""

    def __init__(self, cluster: Cluster, id: int, *headers: str) -> None:
        credentials = grpc.ssl_channel_credentials(cluster.secured.authority.ca.read_bytes())
        self.channel = grpc.secure_channel(cluster.nodes[id].endpoint, credentials, options=OPTIONS)
        self._metadata = tuple(("authorization", header) for header in headers)

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self.channel.close()

    def reasons(self, cases: Mapping[str, Call]) -> dict[str, set[str]]:
        """Makes each request as a call and on a stream, and returns the reasons for its refusal. "" means that it was
        accepted.
        """
        found = {name: {self.ask(case)} for name, case in cases.items()}
        for name, case in cases.items():
            if case.method.field:
                found[name].add(self.operation(case))
        return found

    def ask(self, case: Call, refused: str = "") -> str:
        """Makes one call, and returns the reason for its refusal. `refused` is returned if the connection itself
        fails.
        """
        method = case.method
        kind = self.channel.unary_stream if method is methods.WATCH else self.channel.unary_unary
        call = kind(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.answer.FromString,
        )
        try:
            answer = call(case.request, timeout=CALL_S, metadata=self._metadata)
            if method is methods.WATCH:
                next(answer)
                answer.cancel()
        except grpc.RpcError as error:
            return reason_of(error) or refused
        return ""

    def operation(self, case: Call) -> str:
        """Sends one operation on a stream, and returns the reason with which the stream or the operation was
        refused.
        """
        operation = pb.Operation(id=1, **{case.method.field: case.request})
        try:
            answers = list(self.stream(iter([pb.StreamRequest(operations=[operation])])))
        except grpc.RpcError as error:
            return reason_of(error)
        (result,) = (result for answer in answers for result in answer.results)
        return str(result.error.reason)

    def stream(self, requests: Iterator[pb.StreamRequest]) -> Any:
        call = self.channel.stream_stream(
            methods.STREAM.path,
            request_serializer=pb.StreamRequest.SerializeToString,
            response_deserializer=pb.StreamResponse.FromString,
        )
        return call(requests, timeout=CALL_S, metadata=self._metadata)

    def watch(self) -> Any:
        call = self.channel.unary_stream(
            methods.WATCH.path,
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )
        return call(pb.WatchRequest(), timeout=CALL_S, metadata=self._metadata)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("callers"), tls="none") as cluster:
        yield cluster


@pytest.fixture(params=["the leader", "a follower"])
def id(request: pytest.FixtureRequest, cluster: Cluster) -> int:
    leader = cluster.wait_until_healthy()
    return leader if request.param == "the leader" else cluster.others(leader)[0]


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> Iterator[LockdClient]:
    with cluster.client() as client:
        yield client


@pytest.fixture
def held(admin: LockdClient) -> Iterator[int]:
    """Provides the fencing token of a held lock, and checks afterwards that the refused calls changed nothing."""
    answer = admin.try_lock("db/held", ttl=600)
    before, tokens = list(admin.list()), admin.list_tokens()
    yield answer.token
    assert [(each.name, each.token) for each in admin.list()] == [(each.name, each.token) for each in before]
    assert admin.list_tokens() == tokens
    assert admin.unlock(answer.token).released


def all_of(reason: str, cases: Mapping[str, Call]) -> dict[str, set[str]]:
    return {name: {reason} for name in cases}


def test_admin_token_is_allowed_every_call(cluster: Cluster, id: int, admin: LockdClient) -> None:
    """This is the control: the requests that other callers are refused are valid in themselves."""
    own = {name: case for name, case in SESSIONS.items() if name == "OpenSession"}  # The others need its result.
    cases = {**reads("free"), **writes("free"), **own, **ADMINS, **STATUS}
    with Connection(cluster, id, f"Bearer {cluster.secured.secret('admin')}") as connection:
        assert connection.reasons(cases) == all_of("", cases)
    for token in {holder.token for holder in admin.list("free")}:
        assert admin.break_hold(token, reason="the test is over", stop_within=0).released
    for each in admin.list_tokens():
        admin.revoke_token(each.id)


INVALID_HEADERS = [
    (),
    ("Bearer {another}",),
    ("",),
    ("Bearer",),
    ("Bearer ",),
    ("Bearer " + "x" * 43,),
    ("Basic YWRtaW46YWRtaW4=",),
    ("Bearer {admin}", "Bearer {admin}"),
    ("Bearer {admin}x",),
    ("Bearer {hash}",),
    ("{admin}",),
]
CASES = [
    *(("the leader", headers) for headers in INVALID_HEADERS),
    *mostly_long([("a follower", headers) for headers in INVALID_HEADERS], in_gate=2),
]


@pytest.mark.parametrize(("id", "headers"), CASES, indirect=["id"])
def test_calls_without_a_valid_token_are_unauthenticated(
    cluster: Cluster, id: int, held: int, headers: tuple[str, ...]
) -> None:
    secret = cluster.secured.secret("admin")
    hash = hashlib.sha256(secret.encode()).hexdigest()
    cases = {**reads("db/held"), **writes("db/held"), **SESSIONS, **ADMINS, **STATUS, **force(held)}
    with Connection(
        cluster, id, *(header.format(admin=secret, hash=hash, another=new_secret()) for header in headers)
    ) as connection:
        assert connection.reasons(cases) == all_of(UNAUTHENTICATED, cases)


def test_calls_outside_the_tokens_prefix_are_denied(cluster: Cluster, id: int, held: int, admin: LockdClient) -> None:
    """Unlock is still allowed, for the caller's own locks. Another caller's lock is treated as if it were free."""
    unlock = {name: {""} for name in ("Unlock", "Unlock by name")}
    cases = {**reads("db/held"), **writes("db/held"), **reads("c"), **writes("cx"), **ADMINS, **force(held)}
    with Connection(cluster, id, f"Bearer {cluster.secured.secret('ci')}") as connection:
        assert connection.reasons({**cases, "Unlock": unlock_of(held)}) == all_of(DENIED, cases) | unlock
        assert [holder.token for holder in admin.get("db/held").holders] == [held]
        assert connection.reasons(reads("ci/")) == all_of("", reads("ci/"))


def test_calls_with_an_insufficient_role_are_denied(cluster: Cluster, id: int, held: int) -> None:
    reader = {**writes("db/held"), **SESSIONS, **ADMINS, **force(held)}
    with Connection(cluster, id, f"Bearer {cluster.secured.secret('dashboard')}") as connection:
        assert connection.reasons(reader) == all_of(DENIED, reader)
        assert connection.reasons(reads("db/held")) == all_of("", reads("db/held"))
    with cluster.client(id) as admin:
        locker = admin.create_token("locker", "lock")
        try:
            with Connection(cluster, id, f"Bearer {locker.secret}") as connection:
                cases = {**ADMINS, **force(held)}
                assert connection.reasons(cases) == all_of(DENIED, cases)
        finally:
            admin.revoke_token(locker.id)


def test_revoked_token_is_refused_on_every_node(cluster: Cluster, id: int, held: int, admin: LockdClient) -> None:
    """The token is revoked through another node than the one where it is used.

    Calls that go through the log are refused at once. Local reads are refused once the node has applied the revocation.
    """
    token = admin.create_token("robot", "lock")
    with (
        Connection(cluster, id, f"Bearer {token.secret}") as connection,
        cluster.client(*cluster.others(id)) as elsewhere,
    ):
        eventually(lambda: connection.ask(STATUS["Status"]) == "")
        everything = {**reads("db/held"), **SESSIONS, **STATUS}
        assert UNAUTHENTICATED not in set().union(*connection.reasons(everything).values())
        assert elsewhere.revoke_token(token.id)
        local = ("Watch", "Status", "IsLocked, STALE", "Get, STALE", "List, STALE")
        cases = {
            name: case
            for name, case in {**reads("db/held"), **writes("db/held"), **SESSIONS, **ADMINS, **force(held)}.items()
            if name not in local
        }
        assert connection.reasons(cases) == all_of(UNAUTHENTICATED, cases)
        eventually(lambda: connection.ask(STATUS["Status"]) == UNAUTHENTICATED)
        cases = {**reads("db/held"), **writes("db/held"), **SESSIONS, **ADMINS, **STATUS, **force(held)}
        assert connection.reasons(cases) == all_of(UNAUTHENTICATED, cases)


@pytest.mark.parametrize("keeps_its_store", [True, False])
def test_restarted_node_never_rejects_an_access_token_created_while_it_was_down(
    cluster: Cluster, admin: LockdClient, keeps_its_store: bool
) -> None:
    away = cluster.others(cluster.wait_until_healthy())[0]
    cluster.stop(away)
    if not keeps_its_store:
        cluster.empty_data_directory(away)
    token = admin.create_token("robot", "lock")
    cluster.start(away)
    seen: set[str] = set()

    def is_let_in() -> bool:
        with Connection(
            cluster, away, f"Bearer {token.secret}"
        ) as connection:  # one that was refused a connection would wait
            seen.add(connection.ask(STATUS["Status"], refused="no connection"))
        return "" in seen

    eventually(is_let_in)
    admin.revoke_token(token.id)
    assert seen <= {"", "NO_LEADER", "no connection"}


def test_streams_and_watches_of_a_revoked_token_end(cluster: Cluster, id: int, held: int, admin: LockdClient) -> None:
    token = admin.create_token("robot", "lock")
    with Connection(cluster, id, f"Bearer {token.secret}") as connection:
        hold_open = iter(lambda: eventually(lambda: ended), None)
        ended: list[str] = []
        first = pb.StreamRequest(operations=[pb.Operation(id=1, status=pb.StatusRequest())])

        def requests() -> Iterator[pb.StreamRequest]:
            yield first
            next(hold_open)

        eventually(lambda: connection.ask(STATUS["Status"]) == "")
        stream, watch = connection.stream(requests()), connection.watch()
        assert len(list(islice(stream, 1))) == len(list(islice(watch, 1))) == 1
        assert admin.revoke_token(token.id)
        for call in (stream, watch):
            with pytest.raises(grpc.RpcError) as caught:
                list(call)
            ended.append(reason_of(caught.value))
        assert ended == [UNAUTHENTICATED, UNAUTHENTICATED]
