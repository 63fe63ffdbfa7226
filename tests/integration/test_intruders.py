"""Nodes and clients without TLS, with untrusted certificates or without the peer secret are rejected.

The rest of the cluster must keep serving throughout.
"""

import pickle
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd.pki.x509 import make_client, make_node
from lockd.raft.errors import LinkError
from lockd.raft.transport.frames import HEADER_BYTES, framed
from lockd.raft.transport.handshake import RAFT, SNAPSHOT, DiallerHandshake
from lockd_client import LockdClient, Unauthenticated, Unavailable
from lockd_client._rpc import methods
from lockd_client.proto import lockd_pb2 as pb
from tests.integration.raw import CALL_S, OPTIONS, reason_of
from tests.support.certificates import CertificateAuthority, write
from tests.support.cluster import Cluster, Node, running
from tests.support.eventually import eventually

pytestmark = pytest.mark.slow

CONFIG = 78
SOCKET_S = 10.0

AS_IN_THE_TRANSPORT = pytest.mark.long("repeats a test of the peers' transport on real nodes")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    grants: dict[str, Any] = {
        "tokens": [{"name": "admin", "role": "admin"}],
        "certificates": [{"name": "backup", "role": "lock", "prefixes": ["db/"]}],
    }
    with running(tmp_path_factory.mktemp("intruders"), tls="required", auth=grants) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def foreign(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    return CertificateAuthority(tmp_path_factory.mktemp("foreign"), "somebody else's")


@pytest.fixture(autouse=True)
def goes_on(cluster: Cluster) -> Iterator[None]:
    """Checks that every node serves before and after the test, that nodes 1 and 2 never restart, and that no error is
    logged.
    """
    check_that_all_serve(cluster)
    processes = {id: node.pid for id, node in cluster.nodes.items()}
    yield
    check_that_all_serve(cluster)
    assert {id: node.pid for id, node in cluster.nodes.items() if id != 3} == {1: processes[1], 2: processes[2]}
    failed = [line for node in cluster.nodes.values() for line in node.log_lines() if line.get("level") == "error"]
    assert failed == []


def check_that_all_serve(cluster: Cluster) -> None:
    cluster.wait_until_healthy()
    for id in cluster.nodes:
        with cluster.client(id) as client:
            answer = client.try_lock(f"through {id}", ttl=60)
            assert answer.acquired
            assert client.unlock(answer.token).released


# ---- nodes


@contextmanager
def configured(cluster: Cluster, **changes: Any) -> Iterator[None]:
    """Makes nodes that start within the block read a cluster file with these changes. A value of None removes a
    field.
    """
    right, settings = cluster.file, cluster.settings
    cluster.file = cluster.folder / "intruder.yml"
    cluster.settings = {name: value for name, value in {**settings, **changes}.items() if value is not None}
    try:
        cluster.write_file(cluster.file)
        yield
    finally:
        cluster.file, cluster.settings = right, settings


@contextmanager
def intruder(cluster: Cluster, **changes: Any) -> Iterator[None]:
    """Stops node 3 so that the block can start it with a changed cluster file, and restores the real node
    afterwards.
    """
    cluster.stop(3)
    try:
        with configured(cluster, **changes):
            yield
    finally:
        if cluster.nodes[3].is_running:
            cluster.kill(3)
        cluster.start(3)


def check_that_it_is_kept_out(cluster: Cluster, why: str) -> None:
    """Starts node 3, and checks that the others reject it as a peer and log the reason `why`."""
    leader = cluster.wait_for_leader(1, 2)
    cluster.start(3)

    def said() -> bool:
        return any(why in reason for id in (1, 2) for reason in reasons(cluster.nodes[id]))

    eventually(said)
    with cluster.client(1, 2) as client:
        assert client.unlock(client.try_lock("without node 3", ttl=60).token).released
    assert cluster.leader((1, 2)) == leader
    status = cluster.status(leader)
    assert status is not None
    assert [peer.connected for peer in status.peers if peer.node_id == 3] == [False]
    assert cluster.nodes[3].is_running


def reasons(node: Node) -> list[str]:
    """Returns the reasons that a node has logged for failed peer connections, both incoming and outgoing."""
    return [str(line["reason"]) for line in node.log_lines() if line.get("reason")]


def tls(cert: Path, key: Path, ca: Path) -> dict[str, str]:
    return {"ca": str(ca), "cert": str(cert), "key": str(key), "client_certificates": "required"}


def test_node_without_tls_cannot_join(cluster: Cluster) -> None:
    with intruder(cluster, tls=None, auth=None):
        check_that_it_is_kept_out(cluster, "it does not speak TLS")

        def knows() -> bool:
            return any("it speaks TLS and this node does not" in reason for reason in reasons(cluster.nodes[3]))

        eventually(knows)


@AS_IN_THE_TRANSPORT
def test_node_with_certificate_from_unknown_ca_cannot_join(
    cluster: Cluster, foreign: CertificateAuthority, tmp_path: Path
) -> None:
    both = tmp_path / "both.crt"
    both.write_bytes(cluster.secured.authority.ca.read_bytes() + foreign.ca.read_bytes())
    with intruder(cluster, tls=tls(*foreign.node(3), both)):
        check_that_it_is_kept_out(cluster, "its CA is unknown here")


@AS_IN_THE_TRANSPORT
def test_node_with_wrong_peer_secret_cannot_join(cluster: Cluster) -> None:
    other = cluster.secured.write("other.secret", "another secret than the others have")
    with intruder(cluster, peer_secret_file=str(other)):
        check_that_it_is_kept_out(cluster, "no proof of the secret")


def test_node_refuses_to_start_with_invalid_certificate(
    cluster: Cluster, foreign: CertificateAuthority, tmp_path: Path
) -> None:
    """Certificates are checked first, even before the node notices that it is already running."""
    authority = cluster.secured.authority
    expired = write(tmp_path, "expired", make_node(authority.pair, 3, ["127.0.0.1"], days=-1))
    client = write(tmp_path, "client", make_client(authority.pair, "node3"))
    another = write(tmp_path, "another", make_node(authority.pair, 2, ["127.0.0.1"]))
    for pair, why in [
        (expired, "expired"),
        (client, "client"),
        (another, "node 3"),
        (foreign.node(3), "was not issued by a CA"),
    ]:
        with configured(cluster, tls=tls(*pair, authority.ca)):
            run = cluster.run_until_exit(3)
            assert (run.returncode, run.stdout) == (CONFIG, "")
            assert why in run.stderr.splitlines()[-1], run.stderr
            assert "Traceback" not in run.stderr


# ---- the peers' port


class Peer:
    """A raw connection to a node's peer port."""

    def __init__(self, node: Node, context: ssl.SSLContext | None) -> None:
        plain = socket.create_connection(("127.0.0.1", node.peer_port), SOCKET_S)
        self._socket: socket.socket = context.wrap_socket(plain) if context else plain
        self._node = node

    def close(self) -> None:
        self._socket.close()

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def frame(self) -> bytes:
        return self._exactly(int.from_bytes(self._exactly(HEADER_BYTES), "big"))

    def _exactly(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            part = self._socket.recv(size - len(data))
            if not part:
                raise ConnectionError("the node closed the connection")
            data += part
        return data

    def shake_hands(self, secret: str, me: int = 3, purpose: str = RAFT) -> None:
        """Performs the peer handshake as node `me`. Raises LinkError or OSError if the node rejects it."""
        handshake = DiallerHandshake(me=me, peer=self._node.id, secret=secret.encode(), purpose=purpose)
        self.send(framed(handshake.hello(self.frame())))
        handshake.verify(self.frame())

    def ended(self) -> None:
        """Waits until the node closes the connection."""
        try:
            while self._socket.recv(65_536):
                pass
        except ConnectionError:
            pass


def with_certificate(cluster: Cluster, pair: tuple[Path, Path] | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cluster.secured.authority.ca)
    if pair:
        context.load_cert_chain(*pair)
    return context


def knock(cluster: Cluster, context: ssl.SSLContext | None, *, secret: str | None = None, me: int = 3) -> str:
    """Attempts a peer handshake with node 1, and returns the error message, or an empty string if it succeeds."""
    try:
        with closing(Peer(cluster.nodes[1], context)) as peer:
            peer.shake_hands(cluster.secured.peer_secret.read_text().strip() if secret is None else secret, me)
    except (LinkError, OSError) as error:
        return str(error) or type(error).__name__
    return ""


def test_peer_port_rejects_invalid_credentials(cluster: Cluster, foreign: CertificateAuthority, tmp_path: Path) -> None:
    authority = cluster.secured.authority
    right = write(tmp_path, "node-3", make_node(authority.pair, 3, ["127.0.0.1"]))
    expired = write(tmp_path, "expired", make_node(authority.pair, 3, ["127.0.0.1"], days=-1))
    client = write(tmp_path, "client", make_client(authority.pair, "node3"))
    another = write(tmp_path, "node-2", make_node(authority.pair, 2, ["127.0.0.1"]))
    assert knock(cluster, with_certificate(cluster, right)) == "", "this is how a peer is let in"
    assert "no proof of the secret" in knock(cluster, with_certificate(cluster, right), secret="a guess of 16 bytes")
    assert "does not name node 3" in knock(cluster, with_certificate(cluster, another))
    assert "not a member" in knock(cluster, with_certificate(cluster, right), me=4)
    for pair in (expired, client, foreign.node(3), None):
        assert knock(cluster, with_certificate(cluster, pair)) != "", pair
    assert knock(cluster, None) != ""


# ---- the clients' port


def test_client_port_rejects_invalid_credentials(
    cluster: Cluster, foreign: CertificateAuthority, tmp_path: Path
) -> None:
    authority = cluster.secured.authority
    good = cluster.secured.credentials()
    expired = write(tmp_path, "expired", make_client(authority.pair, "backup", days=-1))
    node = authority.folder / "node-3.crt", authority.folder / "node-3.key"
    token = {"token": cluster.secured.secret("admin")}
    kept_out = (
        {"cacert": authority.ca, **token},
        {"cacert": authority.ca, **token, **pair(expired)},
        {"cacert": authority.ca, **token, **pair(foreign.client("backup"))},
        {"insecure": True, **token},
        {**good, "cacert": foreign.ca},
    )
    with ThreadPoolExecutor(len(kept_out)) as pool:  # Each call waits for its whole timeout.
        for call in [pool.submit(asked, cluster, credentials) for credentials in kept_out]:
            with pytest.raises(Unavailable):
                call.result()
    for unknown in (
        {"cacert": authority.ca, **pair(node)},
        {"cacert": authority.ca, **pair(node), **token},
        {"cacert": authority.ca, **pair(authority.client("nobody"))},
        {"cacert": authority.ca, **pair(authority.client("admin"))},
    ):
        with pytest.raises(Unauthenticated):
            asked(cluster, unknown)
    assert asked(cluster, {"cacert": authority.ca, **pair(authority.client("backup"))}) is False


def pair(files: tuple[Path, Path]) -> dict[str, Path]:
    return {"cert": files[0], "key": files[1]}


def asked(cluster: Cluster, credentials: dict[str, Any]) -> bool:
    """Makes one call with these credentials. The timeout is short, because the client retries a rejected connection."""
    with LockdClient(endpoints=cluster.endpoints(1), timeout=4.0, **credentials) as client:
        return client.is_locked("db/a")


# ---- pickles


class Opened:
    """An object that creates a file if it is ever unpickled."""

    def __init__(self, path: Path) -> None:
        self._path = str(path)

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[str, str]]:
        return open, (self._path, "w")


@pytest.fixture
def loaded(tmp_path: Path) -> Iterator[list[bytes]]:
    """Provides pickles of every protocol, also in PySyncObj's message format, and checks that none was unpickled."""
    path = tmp_path / "unpickled"
    messages: list[Any] = [Opened(path), {"type": "append_entries", "term": 1 << 40, "entries": [Opened(path)]}]
    yield [pickle.dumps(each, protocol) for each in messages for protocol in range(pickle.HIGHEST_PROTOCOL + 1)]
    assert not path.exists()


def test_malicious_pickle_used_by_the_security_tests_really_runs_when_unpickled(tmp_path: Path) -> None:
    with pickle.loads(pickle.dumps(Opened(tmp_path / "unpickled"))):
        assert (tmp_path / "unpickled").exists()


@pytest.mark.long("tests that grpcio rejects what is not HTTP/2")
def test_pickles_sent_to_the_client_port_are_not_loaded(cluster: Cluster, loaded: list[bytes]) -> None:
    certificate = cluster.secured.credentials()["cert"], cluster.secured.credentials()["key"]
    context = with_certificate(cluster, certificate)
    context.set_alpn_protocols(["h2"])
    port = cluster.nodes[1].port
    for data in loaded:
        for tls in (None, context):
            for message in (data, framed(data), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + data):
                plain = socket.create_connection(("127.0.0.1", port), SOCKET_S)
                with closing(tls.wrap_socket(plain) if tls else plain) as connection:
                    connection.sendall(message)


@AS_IN_THE_TRANSPORT
def test_pickles_sent_to_the_peer_port_are_not_loaded(cluster: Cluster, loaded: list[bytes], tmp_path: Path) -> None:
    """Pickles are not loaded even if the sender has a node's certificate and the peer secret."""
    authority, node = cluster.secured.authority, cluster.nodes[1]
    secret = cluster.secured.peer_secret.read_text().strip()
    right = with_certificate(cluster, write(tmp_path, "node-3", make_node(authority.pair, 3, ["127.0.0.1"])))
    for data in loaded:
        for context in (None, right):
            for message in (data, framed(data)):
                with closing(Peer(node, context)) as peer:
                    peer.send(message)
                    peer.ended()
        for purpose in (RAFT, SNAPSHOT):
            with closing(Peer(node, right)) as peer:
                peer.shake_hands(secret, purpose=purpose)
                peer.send(framed(data))
                peer.ended()


def test_pickles_in_grpc_requests_are_refused(cluster: Cluster, loaded: list[bytes]) -> None:
    credentials = cluster.secured.credentials()
    ca, cert, key = (Path(credentials[name]).read_bytes() for name in ("cacert", "cert", "key"))
    metadata = (("authorization", f"Bearer {cluster.secured.secret('admin')}"),)
    every = [each for each in vars(methods).values() if isinstance(each, methods.Method)]
    assert len(every) > 15
    channel: Any = grpc.secure_channel(
        cluster.nodes[1].endpoint, grpc.ssl_channel_credentials(ca, key, cert), options=OPTIONS
    )
    with channel:
        for data in loaded:
            for method in every:
                with pytest.raises(grpc.RpcError) as caught:
                    if method in (methods.STREAM, methods.WATCH):
                        list(channel.stream_stream(method.path)(iter([data]), timeout=CALL_S, metadata=metadata))
                    else:
                        channel.unary_unary(method.path)(data, timeout=CALL_S, metadata=metadata)
                assert reason_of(caught.value) == "INVALID_ARGUMENT"
            name = pb.LockRequest(
                name="ci/x", owner=data.decode("latin-1")[:100], metadata={"a": data.decode("latin-1")}
            )
            with pytest.raises(grpc.RpcError) as caught:
                channel.unary_unary(methods.LOCK.path)(name.SerializeToString(), timeout=CALL_S, metadata=metadata)
