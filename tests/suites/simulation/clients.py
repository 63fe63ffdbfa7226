"""Simulates Python clients alone, under pauses, partitions and failovers: `python -m tests.suites.simulation.clients`.

Every seed has all of these faults and none of the others, so it tests the client more for its time than one of run.py.
"""

from dataclasses import replace

from tests.suites.simulation.mutants_of_client import CLIENT
from tests.suites.simulation.run import Result, Simulation, mutated, program, run_simulation

FAULTS = (
    "pause", "pause_leader", "client_sleeps", "client_sleeps", "cut", "cut_off", "cut_off", "cut_off_leader",
    "crash_leader", "restart", "client_dies",
)  # fmt: skip


class ClientSimulation(Simulation):
    """Has only Python clients, and is short, because their leases last only a few seconds."""

    faults_s = 15.0

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, nodes)
        self.fault_mix = replace(
            self.fault_mix,
            clients=self.rng.choice((2, 3, 4)),
            faults=FAULTS,
            between_faults_s=self.rng.choice((0.4, 1.0)),
            unlucky_leaders=0.0,
        )

    def _is_next_client_python(self) -> bool:
        return True


def simulate(seed: int, nodes: int = 3, mutant: str = "", *, is_control: bool = False) -> Result:
    """Runs one seed. The seeds take turns with plain locks, all modes, run records, and holders that must stop."""
    workload = seed % 4
    with mutated(CLIENT, mutant, is_control=is_control):
        return run_simulation(
            ClientSimulation,
            seed,
            nodes,
            uses_modes=workload in (1, 2),
            uses_runs=workload == 2,
            uses_stops=workload == 3,
        )


if __name__ == "__main__":
    program(CLIENT, simulate)()
