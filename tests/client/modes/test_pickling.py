"""Tests pickled clients, locks and errors."""

import copy
import pickle
from types import MappingProxyType

import pytest

import lockd_client.errors
from lockd_client import LockdClient, LockTimeout, Slots, Tree, fence

TOKEN = "t" * 32


def sent(value):
    return pickle.loads(pickle.dumps(value))  # The test made the data.


class NamedClient(LockdClient):
    def __init__(self, name, endpoint):
        self.name = name
        super().__init__(endpoint)
        self.own_lock = self.lock(name)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("names", [["a"], [Slots("a", 2)], [Tree("a"), "b"]])
def test_unpickled_lock_has_the_settings_of_the_original(client, names):
    lock = client.lock_all(names, 77, reason="index", metadata=MappingProxyType({"job": "7"}))
    with sent(lock) as held:
        (holder,) = client.holders("a")
        assert (holder.ttl, holder.reason, holder.metadata, held.names) == (77, "index", {"job": "7"}, lock.names)
        assert not lock.owned


@pytest.mark.anyio
async def test_unpickled_asyncio_lock_can_be_acquired(lockd_server):
    async with sent(lockd_server.async_client().lock("a")) as lock:
        assert lock.owned


def test_unpickled_clients_share_a_connection_that_closing_one_leaves_open(client):
    with sent(client) as first:
        second = sent(client)
    assert first._transport is second._transport is not client._transport
    assert not second.is_locked("a")


def test_unpickled_client_subclass_keeps_its_attributes(lockd_server):
    with NamedClient("billing", lockd_server.endpoint) as client:
        assert (sent(sent(client)).name, sent(client).is_locked("a")) == ("billing", False)
        assert sent(client).own_lock.acquire()


def test_shallow_copy_of_a_client_uses_the_same_connection(client):
    assert copy.copy(client)._transport is client._transport


@pytest.mark.parametrize("names", [["a"], [Slots("a", 2)]])
def test_pickling_a_held_lock_raises_an_error_that_suggests_calling_detach(client, names):
    lock = client.lock_all(names)
    with lock, pytest.raises(TypeError, match=r"'a' while it is held.*detach\(\)"):
        pickle.dumps(lock)
    assert sent(lock).names == lock.names


def test_lock_in_a_session_cannot_be_pickled(client):
    with client.open_session() as session, pytest.raises(TypeError, match="open a session"):
        pickle.dumps(client.lock("a", session=session))


def test_access_token_is_pickled_only_if_it_was_an_argument(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LOCKD_TOKEN", TOKEN)
    (tmp_path / "token").write_text(TOKEN)
    clients = LockdClient(token=TOKEN), LockdClient(), LockdClient(token_file="token")
    assert [TOKEN.encode() in pickle.dumps(client) for client in clients] == [True, False, False]
    assert bytes(tmp_path / "token") in pickle.dumps(clients[2])


def test_unpickled_errors_keep_their_type_message_and_attributes(client, other):
    with other.lock("a", metadata={"job": "7"}), pytest.raises(LockTimeout) as timeout, client.lock("a", wait=0):
        pass
    kinds = [kind for kind in vars(lockd_client.errors).values() if hasattr(kind, "default_reason")]
    errors = [kind("details", reason="WHY", endpoints=["db1:2080"]) for kind in (*kinds, fence.FenceBusy)]
    for error in (*errors, timeout.value, fence.StaleToken("a", 1, 2, 3), fence.DamagedMark("mark")):
        received = sent(error)
        assert (type(received), str(received), vars(received)) == (type(error), str(error), vars(error))
