"""Checks that a client whose first connection times out resolves the other endpoints' names in parallel."""

from lockd_client._engine.links import UnaryCall
from lockd_client._engine.operation import CONNECT_S
from lockd_client._rpc.retry import Failure
from tests.client.engine_bench import Bench


def time_out(bench: Bench) -> list[UnaryCall]:
    """Let the current link time out, and return the unary calls that this causes."""
    bench.engine.take_actions()
    bench.pass_time(CONNECT_S)
    return [action for action in bench.engine.take_actions() if isinstance(action, UnaryCall)]


def test_client_resolves_its_other_endpoints_in_advance_only_after_the_first_connect_timeout() -> None:
    bench = Bench("a:1", "b:1", "c:1", "127.0.0.1:1", "d:1")
    operation = bench.lock()
    asks = time_out(bench)
    assert [ask.endpoint for ask in asks] == ["c:1", "d:1"]
    for ask in asks:
        bench.engine.returned(ask.key, Failure(endpoint=ask.endpoint, code="DEADLINE_EXCEEDED"), bench.time)
    assert (bench.link.endpoint, operation.result) == ("b:1", None)
    assert time_out(bench) == []


def test_timeout_on_an_ip_address_triggers_no_dns_lookups() -> None:
    bench = Bench("127.0.0.1:1", "b:1", "c:1")
    bench.lock()
    assert time_out(bench) == []
