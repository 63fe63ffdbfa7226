"""Runs the manual's crontabs, systemd units and pipelines as they are printed, with stubs for the reader's programs."""

import configparser
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, cast

import pytest
import yaml

from lockd.testing import InProcessLockd
from lockd_client import LockdClient
from tests.cli.command import FOLDERS, Started
from tests.cli.shell import forked_lockd
from tests.cli.stacks import MAIN
from tests.client.fake_node import FakeNode
from tests.support import examples
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import DOCS

pytestmark = pytest.mark.slow

SYSTEM_CRONTAB = (examples.EXAMPLES / "cron" / "system.crontab").read_text()
PIP, DEBIAN = "/usr/local/bin", "/usr/bin"
"""The directories into which pip and the Debian packages install the command."""
CRON_PATH = "/usr/bin:/bin"
SYSTEMD_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TIMER, LEADER, GPU = "With systemd timers", "Leader election", "Semaphores"
PAGES = {TIMER: "jobs/schedules.md", GPU: "locks/kinds.md"}
"""The pages of the sections that are not in recipes.md."""

WORK = """#!/bin/sh
echo "begins $(basename "$0") $*" >> "$LOG"
until [ -e "$END" ]; do sleep 0.05; done
echo "ends" >> "$LOG"
"""


def blocks(heading: str, language: str) -> list[str]:
    """Returns the code blocks of one language in the section with this heading."""
    found = examples.blocks(PAGES.get(heading, "locks/recipes.md"), heading, language)
    assert found, (heading, language)
    return found


class Hosts:
    """Simulates the hosts on which the page's commands run. The stub programs log what they do, and exit on request.

    A folder stands for the hosts' root directory, and the reader's programs are in its /usr/local/bin.
    """

    def __init__(self, root: Path, lockd: InProcessLockd, installed_in: str) -> None:
        self.root, self._lockd = root, lockd
        self._log, self._end = root / "log", root / "end"
        self._log.touch()
        self._installed_in = installed_in
        self.program("lockd", forked_lockd({**os.environ, "PYTHONPATH": FOLDERS}), installed_in)

    def use_real_starts(self) -> None:
        """Makes `lockd` the process that its caller has started, so that a test can signal it."""
        self.program("lockd", f'#!/bin/sh\nexec {sys.executable} -c "{MAIN}" "$@"\n', self._installed_in)

    def program(self, name: str, text: str = WORK, directory: str = PIP) -> None:
        path = Path(f"{self.root}{directory}", name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def starts(self, command: str, **environment: str) -> Started:
        """Starts a command line on one of the hosts, with an otherwise empty environment."""
        here = re.sub(rf"{PIP}/|\./", f"{self.root}{PIP}/", command)
        directories = environment.pop("PATH", SYSTEMD_PATH).split(":")
        path = ":".join([*(f"{self.root}{directory}" for directory in directories), CRON_PATH])
        env = {
            "PATH": path,
            "PYTHONPATH": FOLDERS,
            "TZ": os.environ["TZ"],
            "LOG": str(self._log),
            "END": str(self._end),
        }
        return Started(cast(FakeNode, self._lockd), "sh", "-c", here, env=env | environment, cwd=self.root)

    def starts_unit(self, heading: str) -> Started:
        """Starts a service's main process. systemd splits the line like a shell, but expands `%` and `$` itself."""
        line = unit(heading)["Service"]["ExecStart"]
        assert not set(line) & set("%$;\\")
        return self.starts(f"exec {shlex.join(shlex.split(line))}")

    def finish(self) -> None:
        self._end.touch()

    def log(self) -> list[str]:
        return self._log.read_text().splitlines()


@pytest.fixture
def hosts(tmp_path: Path, lockd_server: InProcessLockd, request: pytest.FixtureRequest) -> Iterator[Hosts]:
    hosts = Hosts(tmp_path, lockd_server, getattr(request, "param", PIP))
    yield hosts
    hosts.finish()


def waits(client: LockdClient, name: str, count: int) -> None:
    eventually(lambda: client.get(name).waiters_count == count)


def option(command: str, name: str) -> str:
    words = shlex.split(command)
    return words[words.index(name) + 1]


def cron_jobs(*crontabs: str) -> list[tuple[str, str, dict[str, str]]]:
    """Returns the schedule, the command and the environment of each job in the crontabs for the system's cron."""
    jobs = []
    for crontab in [each for each in crontabs if "# lockd:" not in each]:
        environment = {"PATH": CRON_PATH}
        for line in crontab.splitlines():
            if setting := re.fullmatch(r"(\w+)=(.*)", line):
                environment = environment | {setting[1]: setting[2]}
            elif not line.startswith("#"):
                *schedule, command = line.split(maxsplit=5)
                jobs.append((" ".join(schedule), re.split(r"(?<!\\)%", command)[0].replace("\\%", "%"), environment))
    return jobs


@pytest.mark.parametrize("hosts", [PIP, pytest.param(DEBIAN, marks=pytest.mark.slow)], indirect=True)
def test_example_crontab_makes_one_backup_on_two_hosts_without_output(hosts: Hosts, lockd_client: LockdClient) -> None:
    ((_, command, environment),) = cron_jobs(SYSTEM_CRONTAB)
    hosts.program("pg_dump", WORK + "echo rows\n")
    hosts.program("rclone")
    with hosts.starts(command, **environment) as first, hosts.starts(command, **environment) as second:
        waits(lockd_client, "cron/backup", 1)
        hosts.finish()
        assert (first.end(), second.end()) == ((0, "", ""), (0, "", ""))
    assert hosts.log() == ["begins pg_dump shop", "ends", "begins rclone move shop.sql vault:backups", "ends"]
    assert (hosts.root / "shop.sql").read_text() == "rows\n"


def test_each_crontab_line_of_the_manual_runs_its_job_without_output(hosts: Hosts) -> None:
    hosts.finish()
    for _, command, environment in cron_jobs(*examples.blocks("jobs/schedules.md", "", "crontab")):
        programs = [each.split()[0] for each in option(command, "-c").split("&&")]
        for program in programs:
            hosts.program(program)
        with hosts.starts(command, **environment) as job:
            assert job.end() == (0, "", "")
        assert hosts.log()[-2:] == [f"begins {programs[-1]} ", "ends"]


def test_recipes_give_lockd_the_same_schedule_as_the_scheduler() -> None:
    for schedule, command, _ in cron_jobs(
        SYSTEM_CRONTAB, *examples.blocks("jobs/schedules.md", "With cron", "crontab")
    ):
        assert option(command, "--cron") == schedule
    hour, minute = map(int, unit(TIMER, 1)["Timer"]["OnCalendar"].split(":"))
    assert option(unit(TIMER)["Service"]["ExecStart"], "--cron") == f"{minute} {hour} * * *"


def runs_at(lockd: InProcessLockd, expression: str, *times: str) -> list[str]:
    """Starts a job with this schedule at each of these times of a future year, and returns those at which it ran."""
    now, ran = time.time(), list[str]()
    year = datetime.now(UTC).year + 2
    for each in times:
        moment = datetime.fromisoformat(f"{year}-{each}Z").timestamp()
        lockd.advance(moment - now)
        now = moment
        with lockd.client() as client:
            client.run_once("job", cron=expression, timezone="UTC")(ran.append)(each)
    return ran


def test_monthly_recipe_runs_once_in_a_month_of_31_days(lockd_server: InProcessLockd) -> None:
    (command,) = [
        command
        for _, command, _ in cron_jobs(*examples.blocks("jobs/schedules.md", "", "crontab"))
        if "invoices" in command
    ]
    ran = runs_at(lockd_server, option(command, "--cron"), "01-01T06:01", "01-31T23:00", "02-01T06:01")
    assert ran == ["01-01T06:01", "02-01T06:01"]


def test_timer_that_catches_up_at_boot_leaves_the_next_run_for_its_time(lockd_server: InProcessLockd) -> None:
    expression = option(unit(TIMER)["Service"]["ExecStart"], "--cron")
    ran = runs_at(lockd_server, expression, "01-05T04:01", "01-06T02:00", "01-06T04:01")
    assert ran == ["01-05T04:01", "01-06T04:01"]


def test_time_limit_stops_a_hung_scheduled_job_and_lets_the_next_host_try(hosts: Hosts) -> None:
    command = "lockd run cron/report --cron '0 4 * * 1-5' --time-limit 2h -- report"
    hosts.program("report")
    with hosts.starts(command.replace(" 2h ", " 0.2s ")) as hung:
        assert hung.end()[0] == 124
    hosts.finish()
    with hosts.starts(command) as second:
        assert second.end()[0] == 0
    assert hosts.log()[-1] == "ends"


def test_minimum_hold_example_runs_the_job_on_one_host_and_skips_it_silently_on_the_other(hosts: Hosts) -> None:
    (command,) = examples.blocks("jobs/schedules.md", "Jobs without a schedule", "sh")
    hosts.program("sync-mirror")
    hosts.finish()
    with hosts.starts(command) as first:
        assert first.end() == (0, "", "")
    with hosts.starts(command) as second:  # This host's clock is behind.
        assert second.end() == (1, "", "")
    assert hosts.log() == ["begins sync-mirror ", "ends"]


def test_scheduled_function_examples_run_once_in_each_period(lockd_server: InProcessLockd) -> None:
    _, example = examples.examples("jobs/schedules.md", "In Python")
    done: list[str] = []
    page: dict[str, Any] = {
        "send_invoices": lambda: done.append("invoices"),
        "make_backup": lambda: done.append("backup"),
    }
    exec(example, page)
    with page["client"]:
        for _ in range(2):
            page["invoice_customers"]()
            page["backup"]()
        assert done == ["invoices", "backup"]
        lockd_server.advance(86_400)
        page["backup"]()
    assert done == ["invoices", "backup", "backup"]


def unit(heading: str, place: int = 0) -> configparser.ConfigParser:
    parser = configparser.ConfigParser(interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]  # systemd's names have capitals
    parser.read_string(blocks(heading, "ini")[place])
    return parser


@pytest.mark.parametrize("hosts", [DEBIAN], indirect=True)
def test_systemd_timer_example_runs_the_job_once_and_succeeds_on_both_hosts(hosts: Hosts) -> None:
    hosts.program("report")
    hosts.finish()
    with hosts.starts_unit(TIMER) as first, hosts.starts_unit(TIMER) as second:
        codes = {first.end()[0], second.end()[0]}
    assert codes == {0}
    assert hosts.log() == ["begins report ", "ends"]


LOGS_SIGTERM = f"""#!{sys.executable}
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, {{signal.SIGTERM}})
with open(os.environ["LOG"], "a", buffering=1) as log:
    print("begins", file=log)
    signal.sigwait({{signal.SIGTERM}})
    print("TERM", file=log)
"""


@pytest.mark.parametrize(("heading", "name"), [(TIMER, "timer/report"), (LEADER, "leader/scheduler")])
def test_systemctl_stop_signals_the_program_through_lockd_and_fails_no_unit(
    hosts: Hosts, lockd_client: LockdClient, heading: str, name: str
) -> None:
    service = unit(heading)["Service"]
    assert service["KillMode"] == "mixed", "by default, systemd signals the program too, which then gets SIGTERM twice"
    clean = {0, *map(int, service["SuccessExitStatus"].split())}
    hosts.use_real_starts()
    hosts.program(name.partition("/")[2], LOGS_SIGTERM)
    with hosts.starts_unit(heading) as running:
        eventually(hosts.log)
        with hosts.starts_unit(heading) as waiting:
            waits(lockd_client, name, 1)
            for main_process in (waiting, running):
                main_process.popen.send_signal(signal.SIGTERM)
                assert main_process.end()[0] in clean
    assert hosts.log() == ["begins", "TERM"]


@pytest.mark.parametrize("heading", [TIMER, LEADER])
def test_services_start_after_the_network_is_up(heading: str) -> None:
    for dependency in ("Wants", "After"):
        assert "network-online.target" in unit(heading)["Unit"][dependency].split()


def test_leader_service_is_restarted_however_often_it_fails() -> None:
    leader = unit(LEADER)
    assert (leader["Service"]["Restart"], leader["Unit"]["StartLimitIntervalSec"]) == ("always", "0")


@pytest.mark.needs("systemd")
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
@pytest.mark.parametrize("hosts", [PIP, DEBIAN], indirect=True)
def test_systemd_accepts_every_line_of_the_units_and_finds_lockd(hosts: Hosts) -> None:
    folder = hosts.root / "etc/systemd/system"
    folder.mkdir(parents=True)
    units = {Path(text.splitlines()[0]).name: text for text in blocks(TIMER, "ini") + blocks(LEADER, "ini")}
    if hosts.root.joinpath("usr/bin/lockd").exists():
        units["lockd-cron@ann.service"] = (DOCS.parent / "packaging/debian/lockd-cron@.service").read_text()
    for name, text in (units | {"sysinit.target": "[Unit]"}).items():
        (folder / name).write_text(text)
    verify = ["systemd-analyze", "verify", "--man=no", f"--root={hosts.root}", *units]
    done = subprocess.run(verify, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def ci_commands() -> dict[str, str]:
    github, gitlab = (yaml.safe_load(block) for block in blocks("CI jobs", "yaml"))
    (jenkins,) = re.findall(r"sh '(.*)'", blocks("CI jobs", "groovy")[0])
    return {
        "GitHub": github["jobs"]["deploy"]["steps"][-1]["run"],
        "GitLab": gitlab["deploy"]["script"][0],
        "Jenkins": jenkins,
    }


def test_ci_jobs_of_three_services_deploy_one_after_the_other(hosts: Hosts, lockd_client: LockdClient) -> None:
    hosts.program("deploy.sh")
    github, gitlab, jenkins = ci_commands().values()
    with hosts.starts(github, GITHUB_REPOSITORY="ann/shop", GITHUB_RUN_ID="17") as first:
        eventually(hosts.log)
        assert lockd_client.holders("deploy/production")[0].reason == "ann/shop 17"
        with hosts.starts(gitlab, CI_JOB_URL="https://x/2") as second, hosts.starts(jenkins, BUILD_URL="u/3") as third:
            waits(lockd_client, "deploy/production", 2)
            assert {each.reason for each in lockd_client.get("deploy/production").waiters} == {"https://x/2", "u/3"}
            hosts.finish()
            assert [process.end()[0] for process in (first, second, third)] == [0, 0, 0]
    assert hosts.log() == ["begins deploy.sh ", "ends"] * 3


def test_database_migration_example_runs_on_one_replica_at_a_time(hosts: Hosts, lockd_client: LockdClient) -> None:
    hosts.program("alembic")
    (typed,) = blocks("Database migrations", "sh")
    container = yaml.safe_load(blocks("Database migrations", "yaml")[0])["initContainers"][0]
    assert shlex.split(typed) == container["command"]
    with hosts.starts(typed) as first, hosts.starts(shlex.join(container["command"])) as second:
        waits(lockd_client, "db/shop/migration", 1)
        hosts.finish()
        assert (first.end()[0], second.end()[0]) == (0, 0)
    assert hosts.log() == ["begins alembic upgrade head", "ends"] * 2


def test_leader_election_example_fails_over_when_the_leading_host_dies(
    hosts: Hosts, lockd_server: InProcessLockd, lockd_client: LockdClient
) -> None:
    hosts.use_real_starts()
    hosts.program("scheduler")
    with hosts.starts_unit(LEADER) as first:
        eventually(hosts.log)
        with hosts.starts_unit(LEADER) as second:
            waits(lockd_client, "leader/scheduler", 1)
            first.popen.kill()
            first.popen.wait(TIMEOUT_S)
            lockd_server.advance(11)
            eventually(lambda: len(hosts.log()) == 2)
            hosts.finish()
            assert second.end()[0] == 0


@pytest.mark.parametrize("script", ci_commands().values(), ids=ci_commands())
def test_ci_examples_are_valid_shell_syntax(script: str) -> None:
    assert subprocess.run(["sh", "-n", "-c", script], check=False).returncode == 0


def test_gpu_semaphore_example_gives_each_job_its_own_gpu(hosts: Hosts) -> None:
    hosts.program("train", WORK.replace("$*", "$CUDA_VISIBLE_DEVICES"))
    (command,) = blocks(GPU, "sh")
    with hosts.starts(command) as first, hosts.starts(command) as second:
        eventually(lambda: len(hosts.log()) == 2)
        assert sorted(hosts.log()) == ["begins train 0", "begins train 1"]
        hosts.finish()
        assert (first.end()[0], second.end()[0]) == (0, 0)


def test_slurm_example_builds_the_shared_index_once_before_any_job_uses_it(
    hosts: Hosts, lockd_client: LockdClient
) -> None:
    script = (DOCS / "jobs/batch.md").read_text().split("```bash\n")[1].partition("```")[0]
    hosts.program("build-index")
    hosts.program("align")
    job = {"RELEASE": "110", "SLURM_ARRAY_TASK_ID": "7"}
    with hosts.starts(script, **job) as first, hosts.starts(script, **job) as second:
        waits(lockd_client, "index/GRCh38", 1)
        hosts.finish()
        assert (first.end()[0], second.end()[0]) == (0, 0)
    assert hosts.log()[:2] == ["begins build-index 110", "ends"]
    assert sorted(hosts.log()[2:]) == ["begins align 110 7"] * 2 + ["ends"] * 2
