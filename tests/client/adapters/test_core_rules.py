"""Runs two of the core's safety rules against every adapter. A new adapter needs a row in ADAPTERS.

1. No adapter confirms a hold that a node can still withdraw.
2. No call about one name ends a tree lock above it, or takes that lock's holder for the name's own.
"""

import asyncio
import json
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

import grpc
import httpx
import pytest
import redis
from django.db import connections
from django.test import override_settings
from msgspec.structs import replace
from redis.exceptions import LockNotOwnedError
from tooz import coordination

from lockd.config import RedisSettings
from lockd.machine.commands import Withdraw
from lockd.machine.outcomes import Granted
from lockd.raft.errors import OutcomeUnknown
from lockd.raft.pending_calls import PendingCalls
from lockd_client import LockdClient, LockTimeout, NotOwned, celery, distributed_lock, redis_lock
from lockd_client.distributed_lock.choice import CHOICE
from lockd_client.django import atomic_lock
from lockd_client.ensembl import LockException, ResourceLocker
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto.lockapi_pb2 import LockName
from lockd_client.proto.lockapi_pb2_grpc import LockingStub
from tests.client.frameworks.celery_in_process.broker import Broker
from tests.client.frameworks.django_settings import configure_django
from tests.redis_port.raw_client import script
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S
from tests.support.node import HOST, Node, running

pytestmark = pytest.mark.slow

NAME = "db/orders"


class Adapter(ABC):
    """Uses one lock through an adapter, as the adapter's own clients do."""

    tree = "db/"
    """This prefix covers the lock."""
    label: tuple[str, str] | None = None
    """The adapter recognizes its caller's hold by this item of metadata."""
    finds_its_hold = True
    """Whether the caller ends up with the lock if the answer to its first request is lost."""

    def __init__(self, node: Node, stack: ExitStack) -> None:
        self.node = node
        self.stack = stack
        self.endpoint = f"{HOST}:{node.port}"

    @abstractmethod
    def acquire(self) -> bool:
        """Asks for the lock, retries after an error, and returns whether the caller was told that it has the lock."""

    @abstractmethod
    def meet_tree_lock(self) -> None:
        """Makes the calls that could end a tree lock or mistake its holder, and checks their answers."""

    def client(self) -> LockdClient:
        return self.stack.enter_context(LockdClient(self.endpoint, timeout=TIMEOUT_S))

    def http(self, verb: str, path: str, body: object = None) -> httpx.Response:
        """Sends a request, and repeats it once after a server error."""
        url = f"http://{HOST}:{self.node.daemon.http_port}{path}"
        with httpx.Client(timeout=TIMEOUT_S, trust_env=False, verify=False) as http:
            response = http.request(verb, url, json=body)
            return http.request(verb, url, json=body) if response.is_server_error else response


class Terraform(Adapter):
    label = ("terraform", json.dumps({"ID": "mine"}))

    def acquire(self):
        return self.http("LOCK", f"/terraform/{NAME}", {"ID": "mine"}).is_success

    def meet_tree_lock(self):
        assert self.http("UNLOCK", f"/terraform/{NAME}", {"ID": "mine"}).status_code == 409
        assert self.http("UNLOCK", f"/terraform/{NAME}").status_code == 409


class GoHttp(Adapter):
    finds_its_hold = False

    def acquire(self):
        return self.http("POST", f"/lock/{NAME}").is_success

    def meet_tree_lock(self):
        assert self.http("DELETE", f"/lock/{NAME}").status_code == 409
        assert self.http("POST", "/api/unlock", {"name": NAME}).status_code == 409


class GoGrpc(Adapter):
    finds_its_hold = False

    def acquire(self):
        self.stub = LockingStub(self.stack.enter_context(grpc.insecure_channel(self.endpoint)))
        with suppress(grpc.RpcError):
            return self.stub.Lock(LockName(name=NAME)).success
        return self.stub.Lock(LockName(name=NAME)).success

    def meet_tree_lock(self):
        assert not self.stub.Unlock(LockName(name=NAME)).success


class EnsemblHttp(Adapter):
    finds_its_hold = False

    def acquire(self):
        return self.http("POST", "/locks", {"client_name": "me", "resource_uri": NAME, "lock_type": "write"}).is_success

    def meet_tree_lock(self):
        (lock,) = self.http("GET", f"/locks?resource_uri={NAME}").json()
        assert self.http("DELETE", f"/locks/{lock['resource_lock_id']}").status_code == 424


class EnsemblLocker(Adapter):
    def acquire(self):
        self.locker = self.stack.enter_context(ResourceLocker(f"lockd://{self.endpoint}?timeout={TIMEOUT_S}"))
        with suppress(LockException):
            return bool(self.locker.lock("me", NAME, "write"))
        return False

    def meet_tree_lock(self):
        (lock,) = self.locker.get_locks(resource_uri=NAME)
        with pytest.raises(LockException, match="covers everything under db/"):
            self.locker.unlock(lock)


class RedisPort(Adapter):
    label = ("redis", "mine")

    def command(self, *words: object) -> Any:
        with redis.Redis(HOST, self.node.daemon.redis_port, socket_timeout=TIMEOUT_S) as connection:
            return connection.execute_command(*words)

    def is_owner(self) -> bool:
        return bool(self.command("GET", NAME) == b"mine")

    def acquire(self):
        with suppress(redis.ResponseError):
            self.command("SET", NAME, "mine", "NX", "EX", 600)
        return self.is_owner()

    def meet_tree_lock(self):
        assert self.command(*script("release", NAME, "mine")) == 0
        for words in ("DEL", NAME), ("EXPIRE", NAME, 0), ("SET", NAME, "mine", "XX", "EX", 1):
            with pytest.raises(redis.ResponseError, match="not locked through the Redis port"):
                self.command(*words)


class RedisExtension(RedisPort):
    def is_owner(self):
        return bool(self.command(*script("extend", NAME, "mine", 900_000)))


class RedisExtensionWithoutEffect(RedisPort):
    def is_owner(self):
        return bool(self.command(*script("add_or_extend_if_positive", NAME, "mine", -900_000, 0)))


class RedisPyLock(Adapter):
    label = (redis_lock._TOKEN, "mine")

    def acquire(self):
        self.lock = redis_lock.Lock(self.client(), NAME, timeout=LONG_TTL_S)
        return self.lock.acquire(blocking=False, token="mine")

    def meet_tree_lock(self):
        self.lock.local.token = b"mine"
        assert not self.lock.owned()
        with pytest.raises(LockNotOwnedError):
            self.lock.release()


class DistributedLock(Adapter):
    tree = "/db/"

    def acquire(self):
        distributed_lock.update_config([{"type": "lockd", "config": {"endpoints": [self.endpoint], "ttl": LONG_TTL_S}}])
        self.stack.callback(CHOICE.forget)
        self.lock = distributed_lock.get_lock(f"/{NAME}")
        acquired = self.lock.acquire(blocking=False)
        if acquired:
            self.stack.callback(self.lock.release)
        return acquired

    def meet_tree_lock(self):
        with pytest.raises(NotOwned):
            self.lock.release()


class Tooz(Adapter):
    tree = "tooz/"

    def acquire(self):
        self.coordinator = coordination.get_coordinator(f"lockd://{self.endpoint}?timeout={LONG_TTL_S}", b"me")
        self.coordinator.start()
        self.stack.callback(self.coordinator.stop)
        return self.coordinator.get_lock(b"orders").acquire(blocking=False)

    def meet_tree_lock(self):
        assert self.coordinator.get_leader(b"schedulers").get() is None
        assert not self.coordinator.get_lock(b"orders").break_()


class Django(Adapter):
    tree = "django/"

    def acquire(self):
        self.stack.enter_context(override_settings(LOCKD={"ENDPOINTS": self.endpoint, "TIMEOUT": TIMEOUT_S}))
        self.stack.callback(connections.close_all)
        with suppress(LockTimeout):
            return self.stack.enter_context(atomic_lock("django/orders", ttl=LONG_TTL_S, wait=0)).owned
        return False

    def meet_tree_lock(self):
        """Upgrades a lock beside another reader. The tree covers the marker that a rival upgrade would hold."""
        self.stack.enter_context(self.client().lock(NAME, LONG_TTL_S, shared=True))
        self.stack.enter_context(atomic_lock(NAME, ttl=LONG_TTL_S, shared=True))
        with pytest.raises(LockTimeout), atomic_lock(NAME, wait=0.3):
            pytest.fail("the block ran")


class Celery(Adapter):
    tree = "celery/"
    label = ("task_id", "another")

    def acquire(self):
        """Queues a task, and returns whether its message has a ticket for the marker."""
        broker = Broker(self.endpoint)
        self.stack.enter_context(broker.app)
        self.stack.enter_context(broker.connection)
        self.stack.enter_context(celery.get_client(broker.app))
        self.task = broker.task(celery.UniqueTask)(lambda _: None)
        self.task.delay()
        (message,) = broker.take()
        return celery.unique_task.TICKET in message.headers

    def meet_tree_lock(self):
        self.task._marker_for((), {}).free("another")


ADAPTERS = [
    Terraform,
    GoHttp,
    GoGrpc,
    EnsemblHttp,
    EnsemblLocker,
    RedisPort,
    RedisExtension,
    RedisExtensionWithoutEffect,
    RedisPyLock,
    DistributedLock,
    Tooz,
    Django,
    Celery,
]


@pytest.fixture(autouse=True)
def _django(tmp_path_factory):
    configure_django(tmp_path_factory)


@asynccontextmanager
async def client_thread() -> AsyncIterator[tuple[Callable[..., Any], ExitStack]]:
    """Yields a function that makes blocking calls in one thread, and a stack that is closed in the same thread."""
    stack = ExitStack()
    with ThreadPoolExecutor(1) as pool:
        in_thread = partial(asyncio.get_running_loop().run_in_executor, pool)
        try:
            yield in_thread, stack
        finally:
            await in_thread(stack.close)


def lose_first_grant(monkeypatch: pytest.MonkeyPatch) -> list[Withdraw]:
    """Makes the node fail the first call that is granted, as it does if it is cut off before it hears of the grant.

    The returned list receives the withdrawal that such a node sends once it is back.
    """
    withdrawals: list[Withdraw] = []
    answer_all = PendingCalls.answer_all

    def lose(calls, answer):
        if withdrawals or not isinstance(answer.outcome, Granted):
            return answer
        withdrawals.append(Withdraw(call=calls.new_call(), key=answer.key, ended=answer.call))
        return replace(answer, outcome=OutcomeUnknown("the leader did not answer"))

    def answer_others(calls, answers):
        answer_all(calls, [lose(calls, answer) for answer in answers])

    monkeypatch.setattr(PendingCalls, "answer_all", answer_others)
    return withdrawals


@pytest.mark.parametrize("kind", ADAPTERS)
async def test_late_withdrawal_ends_only_a_hold_that_the_adapter_has_not_confirmed(kind, monkeypatch):
    withdrawals = lose_first_grant(monkeypatch)
    async with running(http_port=0, redis=RedisSettings()) as node, client_thread() as (in_thread, stack):
        adapter = kind(node, stack)
        is_confirmed = await in_thread(adapter.acquire)
        assert is_confirmed == adapter.finds_its_hold

        await node.replica.calls.propose(withdrawals[0], TIMEOUT_S)
        assert bool(node.replica.state.holds) == is_confirmed


@pytest.mark.parametrize("kind", ADAPTERS)
async def test_adapter_neither_ends_a_tree_lock_nor_takes_it_for_the_lock_of_one_name(kind):
    async with running(http_port=0, redis=RedisSettings()) as node, client_thread() as (in_thread, stack):
        adapter = kind(node, stack)
        metadata = dict([adapter.label]) if adapter.label else {}
        freeze = await node.lock(adapter.tree, mode=pb.EXCLUSIVE_TREE, owner="ops", metadata=metadata)

        assert not await in_thread(adapter.acquire)
        await in_thread(adapter.meet_tree_lock)
        assert freeze.token in node.replica.state.holds
