"""Runs a seeded share of the fault runner, and tests its command line. `make integration` runs two more presets."""

import pytest
from click.testing import CliRunner

from tests.suites.faults.control import PREVIOUS
from tests.suites.faults.kinds.catalog import FAULTS
from tests.suites.faults.kinds.hosts import Clock
from tests.suites.faults.network import missing_packages, run_isolated
from tests.suites.faults.plans import PRESETS, Plan
from tests.suites.faults.run import main
from tests.suites.faults.workloads.catalog import WORKLOADS


def run_trial(*arguments: str, faults: str, workloads: str) -> str:
    if missing := missing_packages():
        pytest.skip(f"needs {', '.join(missing)}")
    options = [f"--fault={name}" for name in faults.split()] + [f"--workload={name}" for name in workloads.split()]
    done = run_isolated(
        "tests.suites.faults.run", [*arguments, *options, "--seed=1", "--pace=20", "--isolated"], capture=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.external
@pytest.mark.linux
def test_clients_carry_on_through_every_task_and_mistake_of_an_operator(code_of):
    if Clock.library() is None:
        pytest.skip("libfaketime is not installed")
    code_of(PREVIOUS)  # This skips the test in a shallow clone.
    faults, workloads = "pause tasks members hosts mistakes", "steady blocking semaphores redis"
    output = run_trial("operations", "--minutes=0", "--rate=30", faults=faults, workloads=workloads)
    assert "23 faults in" in output
    assert "8 of 81 ordered pairs of tasks occurred" in output


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.external
@pytest.mark.linux
def test_clients_carry_on_when_the_kernel_drops_packets():
    workloads = "watches blocking asyncio http runs holders"
    assert "2 faults in" in run_trial(faults="one-way-loss silent-reboot", workloads=workloads)


def test_plan_expands_groups_and_adds_the_workloads_that_its_faults_need():
    plan = Plan(["clients", "fill-disk", "pause-clients", "renew-certificates"], ["redis"], tls=False)
    assert plan.fault_names == ["pause-clients", "isolate-clients", "fill-disk"]
    assert plan.workload_names == ["steady", "redis", "holders"]


def test_list_describes_every_preset_fault_and_workload():
    lines = CliRunner().invoke(main, ["--list"]).output.splitlines()
    described = dict(line.split(maxsplit=1) for line in lines if line.startswith("  "))
    assert described.keys() == {*PRESETS, *FAULTS, *WORKLOADS}
    assert all(described[name].endswith(".") for name in (*FAULTS, *WORKLOADS))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [([], "name a preset or a --fault"), (["--fault", "fire"], "'fire' is not one of"), (["--nodes", "2"], "3<=x<=5")],
)
def test_wrong_arguments_are_a_usage_error(arguments, message):
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 2
    assert message in result.output
