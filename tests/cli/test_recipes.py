"""Runs the command lines, systemd units and pipelines of docs/recipes.md, with stubs for the reader's programs."""

import configparser
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest
import yaml

from lockd.testing import InProcessLockd
from lockd_client import LockdClient, LockLost
from tests.cli.command import FOLDERS, Started
from tests.cli.stacks import MAIN
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import DOCS

PAGE = (DOCS / "recipes.md").read_text()
WORK = """#!/bin/sh
echo "begins $(basename "$0") $*" >> "$LOG"
until [ -e "$END" ]; do sleep 0.05; done
echo "ends" >> "$LOG"
"""


def blocks(heading: str, language: str) -> list[str]:
    """Returns the code blocks of one language in the section with this heading."""
    section = re.split(r"^## ", PAGE.partition(f"\n## {heading}\n")[2], maxsplit=1, flags=re.MULTILINE)[0]
    found = re.findall(rf"^```{language}\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)
    assert found, (heading, language)
    return found


class Hosts:
    """Simulates the hosts on which the page's commands run. The stub programs log what they do, and exit on request."""

    def __init__(self, folder: Path, lockd: InProcessLockd) -> None:
        self._folder, self._lockd = folder, lockd
        self._log, self._end = folder / "log", folder / "end"
        self._log.touch()
        self.program("lockd", f'#!/bin/sh\nexec {sys.executable} -c "{MAIN}" "$@"\n')

    def program(self, name: str, text: str = WORK) -> None:
        path = self._folder / name
        path.write_text(text)
        path.chmod(0o755)

    def starts(self, command: str, **environment: str) -> Started:
        """Starts a command line on one of the hosts."""
        here = command.replace("/usr/local/bin/", f"{self._folder}/").replace("./", f"{self._folder}/")
        path = {"PATH": f"{self._folder}:/usr/bin:/bin", "PYTHONPATH": FOLDERS, "TZ": os.environ["TZ"]}
        env = path | {"LOG": str(self._log), "END": str(self._end), "LOCKD_ENDPOINTS": self._lockd.endpoint}
        return Started(cast(FakeNode, self._lockd), "sh", "-c", here, env=env | environment)

    def finish(self) -> None:
        self._end.touch()

    def log(self) -> list[str]:
        return self._log.read_text().splitlines()


@pytest.fixture
def hosts(tmp_path: Path, lockd_server: InProcessLockd) -> Iterator[Hosts]:
    hosts = Hosts(tmp_path, lockd_server)
    yield hosts
    hosts.finish()


def waits(client: LockdClient, name: str, count: int) -> None:
    eventually(lambda: client.get(name).waiters_count == count)


def cron_lines() -> list[str]:
    lines = [line for block in blocks("Cron on two hosts", "crontab") for line in block.splitlines()]
    return [line.split(maxsplit=5)[5] for line in lines if line[0].isdigit()]


@pytest.mark.slow
def test_cron_example_runs_the_job_on_one_host_and_skips_it_silently_on_the_other(hosts: Hosts) -> None:
    report = cron_lines()[1]
    hosts.program("report")
    hosts.finish()
    with hosts.starts(report) as first:
        assert first.end() == (0, "", "")
    with hosts.starts(report) as second:  # This host's clock is behind.
        assert second.end() == (1, "", "")
    assert hosts.log() == ["begins report ", "ends"]


def test_cron_backup_example_runs_once_when_two_hosts_start_it(hosts: Hosts, lockd_client: LockdClient) -> None:
    backup = cron_lines()[0]
    hosts.program("make-backup")
    with hosts.starts(backup) as first, hosts.starts(backup) as second:
        waits(lockd_client, "cron/backup", 1)
        hosts.finish()
        assert (first.end(), second.end()) == ((0, "", ""), (0, "", ""))
    assert hosts.log() == ["begins make-backup ", "ends"]


def unit(heading: str, place: int = 0) -> configparser.ConfigParser:
    parser = configparser.ConfigParser(interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]  # systemd's names have capitals
    parser.read_string(blocks(heading, "ini")[place])
    return parser


def test_systemd_timer_example_runs_the_job_once_and_succeeds_on_both_hosts(hosts: Hosts) -> None:
    service = unit("systemd timers")["Service"]
    hosts.program("report")
    hosts.finish()
    with hosts.starts(service["ExecStart"]) as first, hosts.starts(service["ExecStart"]) as second:
        codes = {first.end()[0], second.end()[0]}
    assert codes == {0}
    assert hosts.log() == ["begins report ", "ends"]


def ci_commands() -> dict[str, str]:
    github, gitlab = (yaml.safe_load(block) for block in blocks("CI jobs", "yaml"))
    (jenkins,) = re.findall(r"sh '(.*)'", blocks("CI jobs", "groovy")[0])
    return {
        "GitHub": github["jobs"]["deploy"]["steps"][-1]["run"],
        "GitLab": gitlab["deploy"]["script"][0],
        "Jenkins": jenkins,
    }


@pytest.mark.slow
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


@pytest.mark.slow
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
    start = unit("A leader among workers")["Service"]["ExecStart"]
    hosts.program("scheduler")
    with hosts.starts(f"exec {start}") as first:
        eventually(hosts.log)
        with hosts.starts(f"exec {start}") as second:
            waits(lockd_client, "leader/scheduler", 1)
            first.popen.kill()
            first.popen.wait(TIMEOUT_S)
            lockd_server.advance(11)
            eventually(lambda: len(hosts.log()) == 2)
            hosts.finish()
            assert second.end()[0] == 0


def test_python_leader_election_example_regains_leadership_after_its_lease_expires(
    lockd_server: InProcessLockd, lockd_client: LockdClient
) -> None:
    names: dict[str, Any] = {}
    exec(blocks("A leader among workers", "python")[0], names)  # the page's own code
    tokens: list[int] = []

    def work(token: int) -> bool:
        tokens.append(token)
        leader = lockd_client.leader("leader/scheduler")
        assert leader is not None
        assert (leader.value, leader.token) == ("http://web1", token)
        if len(tokens) == 1:
            lockd_server.expire("leader/scheduler")
            lockd_server.advance(10)
        return len(tokens) < 3

    names["lead"](lockd_client, "http://web1", work)
    assert len(tokens) == 3
    assert tokens[0] < tokens[1] == tokens[2]
    assert issubclass(names["LockLost"], LockLost)


@pytest.mark.parametrize("script", ci_commands().values(), ids=ci_commands())
def test_ci_examples_are_valid_shell_syntax(script: str) -> None:
    assert subprocess.run(["sh", "-n", "-c", script], check=False).returncode == 0


@pytest.mark.slow
def test_gpu_semaphore_example_gives_each_job_its_own_gpu(hosts: Hosts) -> None:
    hosts.program("train", WORK.replace("$*", "$CUDA_VISIBLE_DEVICES"))
    (command,) = blocks("One GPU for each job", "sh")
    with hosts.starts(command) as first, hosts.starts(command) as second:
        eventually(lambda: len(hosts.log()) == 2)
        assert sorted(hosts.log()) == ["begins train 0", "begins train 1"]
        hosts.finish()
        assert (first.end()[0], second.end()[0]) == (0, 0)


@pytest.mark.slow
def test_slurm_example_builds_the_shared_index_once_before_any_job_uses_it(
    hosts: Hosts, lockd_client: LockdClient
) -> None:
    script = (DOCS / "batch.md").read_text().split("```bash\n")[1].partition("```")[0]
    hosts.program("build-index")
    hosts.program("align")
    job = {"RELEASE": "110", "SLURM_ARRAY_TASK_ID": "7"}
    with hosts.starts(script, **job) as first, hosts.starts(script, **job) as second:
        waits(lockd_client, "index/GRCh38", 1)
        hosts.finish()
        assert (first.end()[0], second.end()[0]) == (0, 0)
    assert hosts.log()[:2] == ["begins build-index 110", "ends"]
    assert sorted(hosts.log()[2:]) == ["begins align 110 7"] * 2 + ["ends"] * 2
