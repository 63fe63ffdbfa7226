"""What operators do to a cluster, and what befalls it. After each of these the cluster is whole again.

All of it goes by the manual: docs/members.md, docs/backup.md, docs/cluster.md, docs/compatibility.md, docs/quotas.md.
"""

import json
import shutil
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from random import Random

from tests.cli.command import run
from tests.integration.checks import held_through, milliseconds
from tests.promises.data import wire_to
from tests.promises.released import as_released
from tests.soak.hosts import Clock, Detour
from tests.support.cluster import Cluster, free_port
from tests.support.eventually import eventually
from tests.support.workloads import KEPT, SHARED, SHARED_LOCKS, STEADY_PROCESSES, STEADY_TASKS

LEAST, MOST = 3, 5
"""Nodes that are members."""

SPARE_PLACES = 2
WITHIN_S = 60.0
DOWN_MAX_S = 3.0
EXIT_IO, EXIT_REMOVED = 74, 78
SLOW_S = (0.02, 0.15)
"""How long data is on its way between two hosts while the network is slow, in each direction."""

CLOCK_BACK_S, CLOCK_AHEAD_S = 240, 30 * 86_400
"""How far a clock jumps, at most. Certificates are valid from five minutes before they were made."""

RELEASE = "ba8620c"
"""The release that the cluster runs at first."""

QUOTAS = {KEPT: STEADY_PROCESSES, SHARED: SHARED_LOCKS + 1, "0/": STEADY_TASKS + 1}
"""For prefixes, how many holds there may be. Callers have at most as many of the first, and one less of the others: if
a hold that has ended still counts, they are refused.
"""

UPGRADE = "upgrade"

Operation = Callable[[], str]
"""Returns what it was done to."""


class Operator:
    """nodes: all that there are; the cluster has those that its cluster.yml names. endpoints: of all, and of the places
    that nodes move to.
    """

    def __init__(self, folder: Path, chance: Random, released: Path) -> None:
        """The cluster has MOST nodes, none of which was started. released: the code of RELEASE."""
        self._under = defaultdict[int, list[str]](list)
        self.cluster = Cluster(folder, MOST, tls="none", under=self._under.__getitem__)
        self.chance, self.nodes, self._released = chance, dict(self.cluster.nodes), released
        self._places = [(free_port(), free_port()) for _ in range(SPARE_PLACES)]
        self.endpoints = self.cluster.endpoints() + [f"{self.nodes[1].host}:{port}" for port, _ in self._places]
        self._backups = 0
        self._has_changed_members = False
        """Until then, a new disk is not let in: it joins by itself."""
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
        self._name(*range(1, LEAST + 1))
        self._under.update({id: as_released(self._released) for id in self.cluster.nodes})
        self.cluster.start()
        self.cluster.wait_until_whole()

    def can(self, name: str) -> bool:
        size = len(self.cluster.nodes)
        return {"add": size < MOST, "remove": size > LEAST, UPGRADE: not self._is_upgraded}.get(name, True)

    # -- members

    def add(self) -> str:
        spare = [id for id in self.nodes if id not in self.cluster.nodes]
        new = spare[: self.chance.randint(1, len(spare))]
        self._name(*self.cluster.nodes, *new)
        self._reload(but=new)
        self.cluster.start(*new)
        for id in new:
            eventually(lambda id=id: self.cluster.status(id), WITHIN_S)  # type: ignore[misc]
        self.lockd("member", "add", *map(str, new))
        self._has_changed_members = True
        return nodes(new)

    def remove(self) -> str:
        """It may lead."""
        gone = self._one()
        self.lockd("member", "remove", str(gone))
        self._has_changed_members = True
        assert self.cluster.wait_for_exit(gone) == EXIT_REMOVED
        self.cluster.empty_data_directory(gone)
        self._name(*self.cluster.others(gone))
        self._reload()
        return nodes([gone])

    def lose_disk(self) -> str:
        lost = self._one()
        self.cluster.kill(lost)
        self.cluster.empty_data_directory(lost)
        self.cluster.start(lost)
        return f"{nodes([lost])}, {self._replaced(lost)}"

    def lose_host(self) -> str:
        """A new one takes its number, at another address."""
        lost = self._one()
        self.cluster.kill(lost)
        self.cluster.empty_data_directory(lost)
        self._move(lost)
        return f"{nodes([lost])}, {self._replaced(lost)}"

    def move(self) -> str:
        """To another address, with its disk."""
        moved = self._one()
        self.cluster.stop(moved)
        self._move(moved)
        return nodes([moved])

    def _move(self, id: int) -> None:
        node = self.nodes[id]
        place, self._places = self._places[0], [*self._places[1:], (node.port, node.peer_port)]
        node.port, node.peer_port = place
        self._name(*self.cluster.nodes)
        self._reload(but=[id])
        self.cluster.start(id)

    def _replaced(self, id: int) -> str:
        """By a command, or by the cluster itself."""
        if not self._has_changed_members or self.chance.random() < 0.5:
            return "which comes back by itself"
        eventually(lambda: self.cluster.status(id), WITHIN_S)
        replaced = run(None, "member", "replace", str(id), "--cluster", str(self.cluster.file))
        if "answers on its disk" in replaced.output:  # the cluster has done it meanwhile
            return "which was replaced before the command came"
        assert replaced.exit_code == 0, replaced.output
        return "which is replaced by hand"

    # -- the lead, restarts, faults

    def transfer(self) -> str:
        return self._transfer(self._one())

    def _transfer(self, to: int) -> str:
        asked = run(None, "transfer", "--to", str(to), "--cluster", str(self.cluster.file))
        if f"{to} stands by" in asked.output:
            return f"{nodes([to])}, which stands by and does not lead"
        assert asked.exit_code == 0, asked.output
        return nodes([to])

    def restart_all(self) -> str:
        for id in self.cluster.nodes:
            self._restart(id)
        return nodes(self.cluster.nodes)

    def upgrade(self) -> str:
        """Upgrade node by node from the release. One node goes back to it before the last one is upgraded."""
        first, *others = self.chance.sample([*self.cluster.nodes], len(self.cluster.nodes))
        self._restart(first)
        self._restart(first, as_released(self._released))
        for id in (first, *others):
            self._restart(id)
        self._is_upgraded = True
        eventually(lambda: all(self._cluster_ids()), WITHIN_S)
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
        killed = self._one()
        self.cluster.kill(killed)
        self._rest()
        self.cluster.start(killed)
        return nodes([killed])

    def kill_all(self) -> str:
        self.cluster.kill(*self.cluster.nodes)
        self.cluster.start()
        return nodes(self.cluster.nodes)

    def pause(self) -> str:
        paused = self._one()
        with self.cluster.paused(paused):
            self._rest()
        return nodes([paused])

    def fill_disk(self) -> str:
        """Until there is room again, the node does not run."""
        full = self._one()
        self.cluster.fill_disk(full, room=20_000)
        assert self.cluster.wait_for_exit(full) == EXIT_IO
        self.cluster.start(full)
        return nodes([full])

    def let_clock_jump(self) -> str:
        """That of one host, while its node runs, and back again."""
        id, ahead_s = self._one(), self.chance.choice([-CLOCK_BACK_S, self.chance.randint(60, CLOCK_AHEAD_S)])
        clock = Clock(self.cluster.folder / f"clock{id}")
        self._restart(id, clock.under)
        clock.jump_to(ahead_s)
        eventually(lambda: "clocks" in [each["about"] for each in self._findings()], WITHIN_S)
        self._rest()
        clock.jump_to(0)
        eventually(lambda: "clocks" not in [each["about"] for each in self._findings()], WITHIN_S)
        self._restart(id)
        return f"{nodes([id])}, by {ahead_s} s"

    def slow_network(self) -> str:
        """Between all nodes, and for callers."""
        delay_s, detours = self.chance.uniform(*SLOW_S), dict[int, Detour]()
        try:
            for id, node in self.cluster.nodes.items():
                assert self.cluster.stop(id) == [0]
                detours[id] = Detour(node)
                self._start_again(id, options=detours[id].options)
            for detour in detours.values():
                detour.delay(delay_s)
            self._rest()
            for detour in detours.values():
                detour.delay(0)
            for id in self.cluster.nodes:
                assert self.cluster.stop(id) == [0]
                detours[id].end()
                self._start_again(id)
        finally:
            for detour in detours.values():
                detour.end()
        return f"by {milliseconds(delay_s)} each way"

    # -- quotas

    def set_quota(self) -> str:
        """Where callers are at work."""
        prefix = self.chance.choice([*QUOTAS])
        self.lockd("quota", "set", "--prefix", prefix, "--holds", str(QUOTAS[prefix]))
        return f"{prefix} may have {QUOTAS[prefix]} locks"

    def check_quotas(self) -> None:
        """When callers have stopped: all that they hold counts, and nothing else."""
        for quota in json.loads(self.lockd("quota", "list", "-o", "json"))["quotas"]:
            assert quota["holds"]["used"] == len(held_through(self.cluster, self._one(), quota["prefix"])), quota

    # -- files

    def back_up(self) -> str:
        """The backup becomes a cluster of its own, which is looked at and stopped."""
        self._backups += 1
        folder = self.cluster.folder / f"restored-{self._backups}"
        with Cluster(folder, 1) as restored:
            file = folder / "lockd.backup"
            self.lockd("backup", str(file))
            there = ["--cluster", str(restored.file), "--id", "1", "--data-dir", str(restored.nodes[1].data)]
            done("restore", "--check", str(file))
            done("restore", str(file), *there, "--grace", "0")
            restored.start()
            restored.wait_until_whole()
            found = held_through(restored, 1, KEPT)
            assert found == held_through(self.cluster, self._one(), KEPT) != {}
            assert restored.stop(1) == [0]
        size = file.stat().st_size
        shutil.rmtree(folder)
        return f"{size // 1024} KiB"

    def renew_certificates(self) -> str:
        said = {id: len(node.said("certificates renewed")) for id, node in self.cluster.nodes.items()}
        for id in self.cluster.nodes:
            self.lockd("certs", "node", "--id", str(id), "--renew")
        for id, before in said.items():
            self.cluster.wait_for_log(id, "certificates renewed", after=before)
        return nodes(self.cluster.nodes)

    # -- between them

    def look(self) -> None:
        """The cluster is whole, and its doctor finds only what the trial itself brings about."""
        self.cluster.wait_until_whole()
        self.lockd("status", "--wait", "120")
        wrong = [each for each in self._findings() if not _is_expected(each)]
        assert not wrong, wrong

    def _findings(self) -> list[dict[str, str]]:
        """Of the doctor."""
        told = json.loads(run(None, "doctor", "--cluster", str(self.cluster.file), "-o", "json").stdout)
        return [*told["findings"]]

    def lockd(self, *arguments: str) -> str:
        return done(*arguments, "--cluster", str(self.cluster.file))

    # -- steps

    def _restart(self, id: int, under: Sequence[str] = ()) -> None:
        assert self.cluster.stop(id) == [0]
        self._start_again(id, under)

    def _start_again(self, id: int, under: Sequence[str] = (), options: Sequence[str] = ()) -> None:
        """And waits until the cluster is whole, as before the next step of all that goes node by node."""
        self._under[id], self.nodes[id].options = [*under], [*options]
        self.cluster.start(id)
        self.lockd("status", "--wait", "120")

    def _one(self) -> int:
        """The leader is as likely as all others together."""
        leader = self.cluster.wait_for_leader()
        return self.chance.choice([leader, self.chance.choice(self.cluster.others(leader))])

    def _rest(self) -> None:
        end = time.monotonic() + self.chance.uniform(0, DOWN_MAX_S)
        eventually(lambda: time.monotonic() >= end, DOWN_MAX_S)

    def _name(self, *ids: int) -> None:
        """In cluster.yml."""
        self.cluster.nodes = {id: self.nodes[id] for id in sorted(ids)}
        self.cluster.write_file(self.cluster.file)

    def _reload(self, but: Sequence[int] = ()) -> None:
        for id, node in self.cluster.nodes.items():
            if id not in but:
                node.send(signal.SIGHUP)


def done(*arguments: str) -> str:
    result = run(None, *arguments)
    assert result.exit_code == 0, f"lockd {' '.join(arguments)}: {result.output}"
    return str(result.output)


def nodes(ids: Collection[int]) -> str:
    return f"node{'s' if len(ids) > 1 else ''} {', '.join(map(str, ids))}"


def _is_expected(finding: dict[str, str]) -> bool:
    """This machine is slow, the number of nodes may be even, and the quotas are tight on purpose."""
    if finding["about"] == "quotas":  # callers fill that of KEPT alone
        return "is nearly used up" in finding["what"] or f"{KEPT} is used up: {STEADY_PROCESSES} of" in finding["what"]
    return finding["about"] == "disks" or "odd number" in finding["what"]
