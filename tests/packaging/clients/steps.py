"""Contains the steps that several conformance scenarios share."""

from collections.abc import Callable

from lockd_client.proto import lockd_pb2
from tests.packaging.clients.nodes import FakeNode
from tests.packaging.clients.programs import Program
from tests.support.eventually import eventually

SHORT_TIMEOUT_S = 0.5


def token_of(answer: str) -> int:
    word, _, token = answer.partition(" ")
    assert word == "held", answer
    return int(token)


def with_short_timeout(program: Program, scenario: Callable[[FakeNode], bool]) -> None:
    """Runs a scenario with a new fake node, and a client that has a short timeout and holds the lock `job`.

    On a busy machine, any call can exceed that timeout. The scenario then returns False, and starts again.
    """

    def attempt() -> bool:
        with FakeNode() as node:
            program.open(node.endpoint, timeout=SHORT_TIMEOUT_S)
            return program.ask("lock job 3600 0").startswith("held") and scenario(node)

    eventually(attempt)


def fail_over_after(program: Program, fault: Callable[[FakeNode], object]) -> None:
    """Lets whichever node gets a lock request fail without answering it, and checks that the other gets it too."""
    with FakeNode() as one, FakeNode(2, state=one.state) as two:

        def fail(context: object) -> None:
            node = one if one.calls(lockd_pb2.LockRequest) else two
            fault(node)
            node.hang(context)

        one.answers_pings = two.answers_pings = True
        one.before = two.before
        one.before.append(fail)
        program.open(one.endpoint, two.endpoint)
        token_of(program.ask("lock job 3600 0"))
        assert one.calls(lockd_pb2.LockRequest)[0].request.id == two.calls(lockd_pb2.LockRequest)[0].request.id


def is_sent_once(program: Program, slow_down: Callable[[FakeNode], object]) -> bool:
    """Returns whether a slow node gets a lock request only once. A stall of this machine can cause a second attempt."""
    with FakeNode() as node:
        node.answers_pings = True
        slow_down(node)
        program.open(node.endpoint)
        token_of(program.ask("lock job 3600 0"))
        return len(node.calls(lockd_pb2.LockRequest)) == 1
