"""Makes the clock of a host jump, and its network slow."""

from contextlib import ExitStack
from pathlib import Path

from tests.integration.checks import milliseconds
from tests.suites.faults.control import Operator, nodes
from tests.support.eventually import eventually
from tests.support.ports import free_port
from tests.support.proxy import Proxy

FAKETIME = "/usr/lib/*/faketime/libfaketimeMT.so.1"
"""The path pattern of the library that Debian's libfaketime package installs."""

CLOCK_BACK_S, CLOCK_AHEAD_S = 240, 30 * 86_400
"""The largest jumps of a clock. A certificate is valid from five minutes before it was made, which limits the first."""

SLOW_S = (0.02, 0.15)
"""The range of one-way delays between two hosts while the network is slow."""


class Clock:
    """Fakes the wall clock of a process that is started under the command `under`.

    The process sees each jump within a second. Its monotonic clock does not jump.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self.jump_to(0)

    @staticmethod
    def library() -> Path | None:
        """Returns the path of libfaketime, or None if it is not installed."""
        return next(Path("/").glob(FAKETIME[1:]), None)

    @property
    def under(self) -> list[str]:
        settings = {
            "LD_PRELOAD": self.library(),
            "FAKETIME_TIMESTAMP_FILE": self._file,
            "FAKETIME_CACHE_DURATION": 1,
            "FAKETIME_DONT_FAKE_MONOTONIC": 1,
        }
        return ["env", *(f"{name}={value}" for name, value in settings.items())]

    def jump_to(self, ahead_s: int) -> None:
        """Sets the clock this many seconds ahead of the real time."""
        new = self._file.with_suffix(".new")
        new.write_text(f"{ahead_s:+d}\n")
        new.replace(self._file)


def let_clock_jump(operator: Operator) -> str:
    """Makes the clock of one running node jump and return, and checks that `lockd doctor` notices both."""
    id, rng = operator.pick_node(), operator.rng
    ahead_s = rng.choice([-CLOCK_BACK_S, rng.randint(60, CLOCK_AHEAD_S)])
    clock = Clock(operator.cluster.folder / f"clock{id}")
    operator.restart(id, clock.under)
    clock.jump_to(ahead_s)
    eventually(lambda: "clocks" in [each["about"] for each in operator.findings()])
    operator.wait_a_while()
    clock.jump_to(0)
    eventually(lambda: "clocks" not in [each["about"] for each in operator.findings()])
    operator.restart(id)
    return f"{nodes([id])}, by {ahead_s} s"


def slow_network(operator: Operator) -> str:
    """Delays the traffic to every node's gRPC and peer ports for a while."""
    cluster, delay_s = operator.cluster, operator.rng.uniform(*SLOW_S)
    with ExitStack() as stack:
        proxies, stacks = list[Proxy](), dict[int, ExitStack]()
        for id, node in cluster.nodes.items():  # Not every kernel has netem, so each node restarts behind proxies.
            assert cluster.stop(id) == [0]
            stacks[id] = stack.enter_context(ExitStack())
            options = []
            for option, port in (("--listen", node.port), ("--peer-listen", node.peer_port)):
                behind = free_port()
                with operator.network.nodes[id].entered():
                    proxies.append(stacks[id].enter_context(Proxy(behind, port=port, host=node.host)))
                options += [option, f"{node.host}:{behind}"]
            operator.start_and_wait(id, options=options)
        for proxy in proxies:
            proxy.delay(delay_s)
        operator.wait_a_while()
        for proxy in proxies:
            proxy.delay(0)
        for id in cluster.nodes:
            assert cluster.stop(id) == [0]
            stacks[id].close()
            operator.start_and_wait(id)
    return f"by {milliseconds(delay_s)} each way"
