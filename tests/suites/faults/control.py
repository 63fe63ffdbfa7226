"""Sets up a cluster on hosts of its own, and provides the steps that faults are made of."""

import json
import signal
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from random import Random
from typing import Any

from lockd.access.redis_refusals import Cause
from lockd.machine.versions import LIMIT_VARIABLE
from lockd_client import Status
from tests.cli.command import run
from tests.compatibility.data import wire_to
from tests.compatibility.released import NEWEST, as_released
from tests.suites.faults.cluster import FullCluster
from tests.suites.faults.network import Host, Network
from tests.support.cluster import DAYS, new_secret
from tests.support.eventually import eventually, sleep_in_real_time
from tests.support.load import LoadProcesses
from tests.support.ports import free_port
from tests.support.workloads import KEPT, STEADY_PROCESSES

MEMBERS_MIN, MEMBERS_MAX = 3, 5
"""The smallest and the largest number of members that the cluster has during a trial."""

DOWN_MAX_S = 3.0

PREVIOUS, PREVIOUS_VERSION = NEWEST, 14
"""The last release and its machine version. While that version is held, a node can be rolled back."""


class Operator:
    """Controls the nodes and the network of one trial. `rng` makes every random choice of a node or a duration."""

    load: LoadProcesses
    """The clients, which are started once the cluster is up."""
    without_clients: Callable[[], AbstractContextManager[None]]
    """Ends the clients with their final checks, and starts new ones after the block."""

    def __init__(self, folder: Path, network: Network, rng: Random, *, tls: bool, ttl: float) -> None:
        """Configures a node for each host of the network, without starting it. `ttl` is that of the holders."""
        self.network, self.rng, self.ttl = network, rng, ttl
        self._under = defaultdict[int, Sequence[str]](list)
        self.cluster = FullCluster(folder, len(network.nodes), tls="none" if tls else None, under=self._wrapper)
        self.nodes = dict(self.cluster.nodes)
        """Every node that exists. `cluster.nodes` has only those that cluster.yml currently names."""
        for id, node in self.nodes.items():
            node.host = network.nodes[id].address
            if tls:
                self.cluster.secured.authority.node(id, node.host, days=DAYS)
        if not tls:
            (folder / "peer.secret").touch(0o600)
            (folder / "peer.secret").write_text(new_secret())
            self.cluster.settings |= {"insecure": True, "peer_secret_file": "peer.secret"}
        self.spare_ports = {id: (free_port(), free_port()) for id in self.nodes}
        """The client port and the peer port to which each node moves next."""
        self.released: Path | None = None
        """The folder with the code of the release that the nodes run, until they are upgraded."""
        self.has_changed_members = False
        """Until the members first change, a node with an empty disk rejoins by itself, and no command replaces it."""
        self.holds_version = False
        """Whether the nodes that start from now on hold the machine version at PREVIOUS_VERSION."""
        self.backups: dict[Path, dict[str, int]] = {}
        """Every backup so far, with the fencing tokens of the kept locks in it."""
        self.held_backups: set[Path] = set()
        """The backups from while the machine version was held. Restoring one holds it again."""
        self.between_steps: Callable[[], None] = lambda: None
        """A task calls this between two of its steps. A walk then interrupts it."""

    def _wrapper(self, id: int) -> list[str]:
        limit = ["env", f"{LIMIT_VARIABLE}={PREVIOUS_VERSION}"] if self.holds_version else []
        return [*self.network.nodes[id].under, *limit, *self._under[id]]

    def begin(self, size: int, released: Path | None = None) -> None:
        """Starts the first nodes, with the code in the folder `released` if that is given."""
        self.released = released
        self.configure(*range(1, size + 1))
        if released:
            self._under.update({id: as_released(released) for id in self.cluster.nodes})
        self.cluster.start()
        self.cluster.wait_until_healthy()

    # -- observations

    def check_health(self) -> None:
        """Waits until the cluster is healthy, and asserts that `lockd doctor` finds only what the trial causes."""
        self.cluster.wait_until_healthy()
        self.lockd("status", "--wait", "120")
        wrong = [each for each in self.findings() if not _is_expected(each) and not self._is_about_hold(each)]
        assert not wrong, wrong

    def _is_about_hold(self, finding: dict[str, str]) -> bool:
        return self.holds_version and f"is held at {PREVIOUS_VERSION}" in finding["what"]

    def diagnosis(self) -> dict[str, Any]:
        """Returns the report of `lockd doctor`."""
        return dict(json.loads(run(None, "doctor", "--cluster", str(self.cluster.file), "-o", "json").stdout))

    def findings(self) -> list[dict[str, str]]:
        """Returns the findings of `lockd doctor`."""
        return [*self.diagnosis()["findings"]]

    def status(self, id: int) -> Status:
        """Waits until a node answers, and returns its status."""
        status = eventually(lambda: self.cluster.status(id))
        assert status is not None
        return status

    def cluster_id(self, id: int) -> str:
        """Returns the cluster ID that a node states, or an empty string if it has none."""
        with wire_to(self.cluster, id) as wire:
            return str(wire.ask("Status").cluster_id)

    def hosts(self, *ids: int) -> list[Host]:
        return [self.network.nodes[id] for id in ids]

    def describe(self, id: int) -> str:
        return f"node {id}, {'the leader' if id == self.cluster.wait_for_leader() else 'a follower'}"

    # -- steps

    def lockd(self, *arguments: str) -> str:
        return run_ok(*arguments, "--cluster", str(self.cluster.file))

    def restart(self, id: int, under: Sequence[str] = ()) -> None:
        assert self.cluster.stop(id) == [0]
        self.start_and_wait(id, under)

    def start_and_wait(self, id: int, under: Sequence[str] = (), options: Sequence[str] = ()) -> None:
        """Starts a node and waits until the cluster is healthy, as a rolling procedure does before its next step."""
        self.start(id, under, options)
        self.lockd("status", "--wait", "120")

    def start(self, id: int, under: Sequence[str] = (), options: Sequence[str] = ()) -> None:
        self._under[id] = under
        self.nodes[id].options = [*options]
        self.cluster.start(id)

    def pick_node(self) -> int:
        """Picks a random member. The leader is as likely as all the others together."""
        leader = self.cluster.wait_for_leader()
        return self.rng.choice([leader, self.rng.choice(self.cluster.others(leader))])

    def wait_a_while(self) -> None:
        """Lets a random time of up to DOWN_MAX_S pass."""
        sleep_in_real_time(self.rng.uniform(0, DOWN_MAX_S))

    def wait_for_clients(self, at_least_s: float = 0.0) -> None:
        """Lets this much time pass, and then waits until every caller has finished a new round."""
        sleep_in_real_time(at_least_s)
        self.load.wait_for_every_caller()

    def configure(self, *ids: int) -> None:
        """Rewrites cluster.yml so that it names exactly these nodes."""
        self.cluster.nodes = {id: self.nodes[id] for id in sorted(ids)}
        self.cluster.write_file(self.cluster.file)

    def reload(self, but: Sequence[int] = ()) -> None:
        for id, node in self.cluster.nodes.items():
            if id not in but:
                node.send(signal.SIGHUP)


def run_ok(*arguments: str) -> str:
    """Runs a `lockd` command that must succeed, and returns its output."""
    result = run(None, *arguments)
    assert result.exit_code == 0, f"lockd {' '.join(arguments)}: {result.output}"
    return str(result.output)


def nodes(ids: Collection[int]) -> str:
    return f"node{'s' if len(ids) > 1 else ''} {', '.join(map(str, ids))}"


def _is_expected(finding: dict[str, str]) -> bool:
    """Returns whether a finding is due to the trial's faults, its tight quotas, or an even number of nodes."""
    if finding["about"] == "redis":
        return Cause.DELAYED.problem in finding["what"]
    if finding["about"] == "quotas":  # The callers use up only the quota of KEPT.
        return "is nearly used up" in finding["what"] or f"{KEPT} is used up: {STEADY_PROCESSES} of" in finding["what"]
    return finding["about"] in ("disks", "stalls") or "odd number" in finding["what"]
