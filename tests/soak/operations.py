"""The procedures and faults of the soak test. The cluster must be healthy again after each of them.

The procedures follow the manual's instructions for members, backups, certificates, upgrades and quotas.
"""

import json
import shutil
import signal
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from random import Random

from tests.cli.command import run
from tests.compatibility.data import wire_to
from tests.compatibility.released import as_released
from tests.integration.checks import held_through, milliseconds
from tests.soak.hosts import Clock, ProxiedPorts
from tests.support.cluster import Cluster
from tests.support.eventually import eventually, sleep_in_real_time
from tests.support.ports import free_port
from tests.support.workloads import KEPT, SHARED, SHARED_LOCKS, STEADY_PROCESSES, STEADY_TASKS

MEMBERS_MIN, MEMBERS_MAX = 3, 5
"""The smallest and the largest number of members that the cluster has during a trial."""

SPARE_ADDRESSES = 2
DOWN_MAX_S = 3.0
EXIT_IO, EXIT_REMOVED = 74, 78
SLOW_S = (0.02, 0.15)
"""The range of one-way delays between two hosts while the network is slow."""

CLOCK_BACK_S, CLOCK_AHEAD_S = 240, 30 * 86_400
"""The largest jumps of a clock. A certificate is valid from five minutes before it was made, which limits the first."""

RELEASE = "ba8620c"
"""The commit of the release that the cluster runs until it is upgraded."""

QUOTAS = {KEPT: STEADY_PROCESSES, SHARED: SHARED_LOCKS + 1, "0/": STEADY_TASKS + 1}
"""The limits on holds that the trial sets, by prefix.

The callers use up the first, and stay one below the others. If a released lock still counted, they would be refused.
"""

UPGRADE = "upgrade"

Operation = Callable[[], str]
"""An operation runs one procedure or fault, and returns a description of what it affected."""


class Operator:
    """Runs procedures on a cluster, and injects faults into it, with random choices of nodes and timing."""

    def __init__(self, folder: Path, rng: Random, released: Path) -> None:
        """Configures the largest cluster without starting it. `released` is the folder with the code of `RELEASE`."""
        self._under = defaultdict[int, list[str]](list)
        self.cluster = Cluster(folder, MEMBERS_MAX, tls="none", under=self._under.__getitem__)
        self.rng, self.nodes, self._released = rng, dict(self.cluster.nodes), released
        """`nodes` has every node that exists. `cluster.nodes` has only those that cluster.yml currently names."""
        self._spare_ports = [(free_port(), free_port()) for _ in range(SPARE_ADDRESSES)]
        self.endpoints = self.cluster.endpoints() + [f"{self.nodes[1].host}:{port}" for port, _ in self._spare_ports]
        """The client addresses of all nodes, and the spare addresses that nodes may move to."""
        self._backups = 0
        self._has_changed_members = False
        """Until the first membership change, a node with an empty disk rejoins by itself and cannot be replaced by
        command.
        """
        self._is_upgraded = False
        self.operations: dict[str, Operation] = {
            "add": self.add,
            "remove": self.remove,
            "lose a disk": self.lose_disk,
            "lose a host": self.lose_host,
            "move": self.move,
            "transfer": self.transfer,
            "restart all": self.restart_all,
            "kill": self.kill,
            "kill all": self.kill_all,
            "pause": self.pause,
            "back up and restore": self.back_up,
            "renew certificates": self.renew_certificates,
            "fill a disk": self.fill_disk,
            UPGRADE: self.upgrade,
            "let a clock jump": self.let_clock_jump,
            "slow the network": self.slow_network,
            "set a quota": self.set_quota,
        }

    def begin(self) -> None:
        self._configure(*range(1, MEMBERS_MIN + 1))
        self._under.update({id: as_released(self._released) for id in self.cluster.nodes})
        self.cluster.start()
        self.cluster.wait_until_healthy()

    def can(self, name: str) -> bool:
        size = len(self.cluster.nodes)
        return {"add": size < MEMBERS_MAX, "remove": size > MEMBERS_MIN, UPGRADE: not self._is_upgraded}.get(name, True)

    # -- members

    def add(self) -> str:
        spare = [id for id in self.nodes if id not in self.cluster.nodes]
        new = spare[: self.rng.randint(1, len(spare))]
        self._configure(*self.cluster.nodes, *new)
        self._reload(but=new)
        self.cluster.start(*new)
        for id in new:
            eventually(lambda id=id: self.cluster.status(id))  # type: ignore[misc]
        self.lockd("member", "add", *map(str, new))
        self._has_changed_members = True
        return nodes(new)

    def remove(self) -> str:
        """Removes a member, which may be the leader."""
        gone = self._pick_node()
        self.lockd("member", "remove", str(gone))
        self._has_changed_members = True
        assert self.cluster.wait_for_exit(gone) == EXIT_REMOVED
        self.cluster.empty_data_directory(gone)
        self._configure(*self.cluster.others(gone))
        self._reload()
        return nodes([gone])

    def lose_disk(self) -> str:
        lost = self._pick_node()
        self.cluster.kill(lost)
        self.cluster.empty_data_directory(lost)
        self.cluster.start(lost)
        return f"{nodes([lost])}, {self._replaced(lost)}"

    def lose_host(self) -> str:
        """Replaces a node by an empty one with the same ID at another address."""
        lost = self._pick_node()
        self.cluster.kill(lost)
        self.cluster.empty_data_directory(lost)
        self._move(lost)
        return f"{nodes([lost])}, {self._replaced(lost)}"

    def move(self) -> str:
        """Moves a node to another address, together with its data."""
        moved = self._pick_node()
        self.cluster.stop(moved)
        self._move(moved)
        return nodes([moved])

    def _move(self, id: int) -> None:
        node = self.nodes[id]
        ports, self._spare_ports = self._spare_ports[0], [*self._spare_ports[1:], (node.port, node.peer_port)]
        node.port, node.peer_port = ports
        self._configure(*self.cluster.nodes)
        self._reload(but=[id])
        self.cluster.start(id)

    def _replaced(self, id: int) -> str:
        """Replaces a node that lost its disk, or leaves that to the cluster, and says which happened."""
        if not self._has_changed_members or self.rng.random() < 0.5:
            return "which comes back by itself"
        eventually(lambda: self.cluster.status(id))
        replaced = run(None, "member", "replace", str(id), "--cluster", str(self.cluster.file))
        if "is a member, and" in replaced.output:  # The cluster has already replaced it.
            return "which was replaced before the command came"
        assert replaced.exit_code == 0, replaced.output
        return "which is replaced by command"

    # -- leadership, restarts and faults

    def transfer(self) -> str:
        return self._transfer(self._pick_node())

    def _transfer(self, to: int) -> str:
        asked = run(None, "transfer", "--to", str(to), "--cluster", str(self.cluster.file))
        if f"{to} is a learner" in asked.output:
            return f"{nodes([to])}, which is a learner and cannot lead"
        assert asked.exit_code == 0, asked.output
        return nodes([to])

    def restart_all(self) -> str:
        for id in self.cluster.nodes:
            self._restart(id)
        return nodes(self.cluster.nodes)

    def upgrade(self) -> str:
        """Upgrade node by node from the release. One node goes back to it before the last one is upgraded."""
        first, *others = self.rng.sample([*self.cluster.nodes], len(self.cluster.nodes))
        self._restart(first)
        self._restart(first, as_released(self._released))
        for id in (first, *others):
            self._restart(id)
        self._is_upgraded = True
        eventually(lambda: all(self._cluster_ids()))
        (cluster_id,) = set(self._cluster_ids())
        return f"from {RELEASE}, to cluster {cluster_id}"

    def _cluster_ids(self) -> list[str]:
        """Return the ID that each node states, or an empty string for a node that has none."""
        ids = []
        for id in self.cluster.nodes:
            with wire_to(self.cluster, id) as wire:
                ids.append(wire.ask("Status").cluster_id)
        return ids

    def kill(self) -> str:
        killed = self._pick_node()
        self.cluster.kill(killed)
        self._wait_a_while()
        self.cluster.start(killed)
        return nodes([killed])

    def kill_all(self) -> str:
        self.cluster.kill(*self.cluster.nodes)
        self.cluster.start()
        return nodes(self.cluster.nodes)

    def pause(self) -> str:
        paused = self._pick_node()
        with self.cluster.paused(paused):
            self._wait_a_while()
        return nodes([paused])

    def fill_disk(self) -> str:
        """Fills a node's disk, waits until the node exits, and restarts it with space again."""
        full = self._pick_node()
        self.cluster.fill_disk(full, room=20_000)
        assert self.cluster.wait_for_exit(full) == EXIT_IO
        self.cluster.start(full)
        return nodes([full])

    def let_clock_jump(self) -> str:
        """Makes the clock of one running node jump and return, and checks that `lockd doctor` notices both."""
        id, ahead_s = self._pick_node(), self.rng.choice([-CLOCK_BACK_S, self.rng.randint(60, CLOCK_AHEAD_S)])
        clock = Clock(self.cluster.folder / f"clock{id}")
        self._restart(id, clock.under)
        clock.jump_to(ahead_s)
        eventually(lambda: "clocks" in [each["about"] for each in self._findings()])
        self._wait_a_while()
        clock.jump_to(0)
        eventually(lambda: "clocks" not in [each["about"] for each in self._findings()])
        self._restart(id)
        return f"{nodes([id])}, by {ahead_s} s"

    def slow_network(self) -> str:
        """Delays all traffic for a while, both between the nodes and from the clients."""
        delay_s, proxied = self.rng.uniform(*SLOW_S), dict[int, ProxiedPorts]()
        try:
            for id, node in self.cluster.nodes.items():
                assert self.cluster.stop(id) == [0]
                proxied[id] = ProxiedPorts(node)
                self._start_and_wait(id, options=proxied[id].options)
            for ports in proxied.values():
                ports.delay(delay_s)
            self._wait_a_while()
            for ports in proxied.values():
                ports.delay(0)
            for id in self.cluster.nodes:
                assert self.cluster.stop(id) == [0]
                proxied[id].end()
                self._start_and_wait(id)
        finally:
            for ports in proxied.values():
                ports.end()
        return f"by {milliseconds(delay_s)} each way"

    # -- quotas

    def set_quota(self) -> str:
        """Sets a tight quota on a prefix that the callers are using."""
        prefix = self.rng.choice([*QUOTAS])
        self.lockd("quota", "set", "--prefix", prefix, "--holds", str(QUOTAS[prefix]))
        return f"{prefix} may have {QUOTAS[prefix]} locks"

    def check_quotas(self) -> None:
        """Asserts that each quota counts exactly the locks that are held. The load must have stopped."""
        for quota in json.loads(self.lockd("quota", "list", "-o", "json"))["quotas"]:
            assert quota["holds"]["used"] == len(held_through(self.cluster, self._pick_node(), quota["prefix"])), quota

    # -- files

    def back_up(self) -> str:
        """Takes a backup, restores it into a new cluster, and checks that the kept locks are there."""
        self._backups += 1
        folder = self.cluster.folder / f"restored-{self._backups}"
        with Cluster(folder, 1) as restored:
            file = folder / "lockd.backup"
            self.lockd("backup", str(file))
            there = ["--cluster", str(restored.file), "--id", "1", "--data-dir", str(restored.nodes[1].data)]
            run_ok("restore", "--check", str(file))
            run_ok("restore", str(file), *there, "--grace", "0")
            restored.start()
            restored.wait_until_healthy()
            found = held_through(restored, 1, KEPT)
            assert found == held_through(self.cluster, self._pick_node(), KEPT) != {}
            assert restored.stop(1) == [0]
        size = file.stat().st_size
        shutil.rmtree(folder)
        return f"{size // 1024} KiB"

    def renew_certificates(self) -> str:
        renewals = {id: len(node.log_events("certificates renewed")) for id, node in self.cluster.nodes.items()}
        for id in self.cluster.nodes:
            self.lockd("certs", "node", "--id", str(id), "--renew")
        for id, before in renewals.items():
            self.cluster.wait_for_log(id, "certificates renewed", after=before)
        return nodes(self.cluster.nodes)

    # -- checks between operations

    def check_health(self) -> None:
        """Waits until the cluster is healthy, and asserts that `lockd doctor` finds only what the trial itself
        causes.
        """
        self.cluster.wait_until_healthy()
        self.lockd("status", "--wait", "120")
        wrong = [each for each in self._findings() if not _is_expected(each)]
        assert not wrong, wrong

    def _findings(self) -> list[dict[str, str]]:
        """Returns the findings of `lockd doctor`."""
        report = json.loads(run(None, "doctor", "--cluster", str(self.cluster.file), "-o", "json").stdout)
        return [*report["findings"]]

    def lockd(self, *arguments: str) -> str:
        return run_ok(*arguments, "--cluster", str(self.cluster.file))

    # -- steps

    def _restart(self, id: int, under: Sequence[str] = ()) -> None:
        assert self.cluster.stop(id) == [0]
        self._start_and_wait(id, under)

    def _start_and_wait(self, id: int, under: Sequence[str] = (), options: Sequence[str] = ()) -> None:
        """Starts a node and waits until the cluster is healthy, as a rolling procedure does before its next step."""
        self._under[id], self.nodes[id].options = [*under], [*options]
        self.cluster.start(id)
        self.lockd("status", "--wait", "120")

    def _pick_node(self) -> int:
        """Picks a random member. The leader is as likely as all the others together."""
        leader = self.cluster.wait_for_leader()
        return self.rng.choice([leader, self.rng.choice(self.cluster.others(leader))])

    def _wait_a_while(self) -> None:
        """Lets a random time of up to DOWN_MAX_S pass."""
        sleep_in_real_time(self.rng.uniform(0, DOWN_MAX_S))

    def _configure(self, *ids: int) -> None:
        """Rewrites cluster.yml so that it names exactly these nodes."""
        self.cluster.nodes = {id: self.nodes[id] for id in sorted(ids)}
        self.cluster.write_file(self.cluster.file)

    def _reload(self, but: Sequence[int] = ()) -> None:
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
    """Returns whether a finding is due to the trial: a slow disk, an even number of nodes, or its tight quotas."""
    if finding["about"] == "quotas":  # The callers use up only the quota of KEPT.
        return "is nearly used up" in finding["what"] or f"{KEPT} is used up: {STEADY_PROCESSES} of" in finding["what"]
    return finding["about"] == "disks" or "odd number" in finding["what"]
