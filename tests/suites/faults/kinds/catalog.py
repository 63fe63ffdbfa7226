"""Lists the faults that a trial can choose from."""

from collections.abc import Callable
from typing import NamedTuple

from tests.suites.faults.control import MEMBERS_MAX, MEMBERS_MIN, Operator
from tests.suites.faults.kinds import clients, hosts, members, mistakes, packets, processes, tasks
from tests.suites.faults.trial import Promise

UPGRADE, FINISH_UPGRADE = "upgrade", "finish-upgrade"


class Fault(NamedTuple):
    """A fault or a procedure. `inject` undoes it before it returns, and describes what it affected."""

    inject: Callable[[Operator], str]
    promises: Promise = Promise.NONE
    needs: str = ""
    """The workload whose locks the fault's own checks rely on. It is added to the trial."""
    is_possible: Callable[[Operator], bool] = lambda _: True


GROUPS = {
    "processes": {
        "kill": Fault(processes.kill, Promise.PLACES_KEPT),
        "kill-leader": Fault(processes.kill_leader, Promise.PLACES_KEPT),
        "kill-all": Fault(processes.kill_all),
        "stop-leader": Fault(processes.stop_leader, Promise.PLACES_KEPT | Promise.NO_RETRIES),
        "pause": Fault(processes.pause),
    },
    "tasks": {
        UPGRADE: Fault(tasks.upgrade, needs="steady", is_possible=lambda operator: operator.released is not None),
        FINISH_UPGRADE: Fault(tasks.finish_upgrade, is_possible=lambda operator: operator.holds_version),
        "transfer": Fault(tasks.transfer, Promise.PLACES_KEPT),
        "restart-all": Fault(tasks.restart_all),
        "back-up": Fault(tasks.back_up, needs="steady"),
        "restore": Fault(tasks.restore, needs="steady", is_possible=lambda operator: bool(operator.backups)),
        "replace-secret": Fault(tasks.replace_peer_secret),
        "renew-certificates": Fault(tasks.renew_certificates),
        "replace-ca": Fault(tasks.replace_ca),
        "set-quota": Fault(tasks.set_quota, needs="steady"),
    },
    "members": {
        "add": Fault(members.add, is_possible=lambda operator: len(operator.cluster.nodes) < MEMBERS_MAX),
        "remove": Fault(members.remove, is_possible=lambda operator: len(operator.cluster.nodes) > MEMBERS_MIN),
        "lose-disk": Fault(members.lose_disk),
        "lose-host": Fault(members.lose_host),
        "move": Fault(members.move),
    },
    "hosts": {
        "fill-disk": Fault(processes.fill_disk, needs="steady"),
        "clock-jump": Fault(hosts.let_clock_jump),
        "slow-network": Fault(hosts.slow_network),
    },
    "mistakes": {
        "foreign-directory": Fault(mistakes.use_foreign_directory, needs="steady"),
        "stale-directory": Fault(mistakes.use_stale_directory),
        "stale-file": Fault(mistakes.use_stale_file),
        "closed-peer-port": Fault(mistakes.close_peer_port, needs="steady"),
    },
    "network": {
        "isolate": Fault(packets.isolate),
        "one-way-loss": Fault(packets.lose_one_way),
        "partial-partition": Fault(packets.partition_partially),
        "flap": Fault(packets.flap),
        "packet-loss": Fault(packets.lose_packets),
        "black-hole": Fault(packets.black_hole),
        "forgetful-firewall": Fault(packets.forget_connections),
        "silent-reboot": Fault(packets.reboot_silently),
    },
    "leader": {
        "isolate-leader": Fault(packets.isolate_leader),
        "pause-leader": Fault(processes.pause_leader),
    },
    "clients": {
        "pause-clients": Fault(clients.pause_clients, needs="holders"),
        "isolate-clients": Fault(clients.isolate_clients, Promise.EARLY_NOTICE, needs="holders"),
    },
}

FAULTS = {name: fault for group in GROUPS.values() for name, fault in group.items()}
