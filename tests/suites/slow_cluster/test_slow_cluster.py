"""Tests how `make suite NAME=slow-cluster` judges and reports a case, and runs one case on lockd alone."""

import pytest
from click.testing import CliRunner

from tests.suites.slow_cluster.cases import CASES, Commands, Result, count_overlaps, problems
from tests.suites.slow_cluster.run import main, rows

FAILED = Commands(errors=["exit code 69"])


@pytest.mark.parametrize(
    ("case", "result", "expected"),
    [
        ("disks:1", Result(Commands([2.0]), new_terms=1), []),
        ("disks:1", Result(FAILED), ["a command failed: exit code 69"]),
        ("disks:1+queue", Result(queued=FAILED), ["a command failed: exit code 69"]),
        ("stall:5", Result(job_error="no renewal"), ["the job lost its lock: no renewal"]),
        ("disks:1+holders", Result(lost_holders=2), ["2 idle holders lost their locks"]),
        ("disks:1+kill", Result(FAILED, resumed_s=29, job_error="no renewal"), []),
        ("disks:1+kill", Result(resumed_s=31), ["no command ran within 30 s after the leader was killed"]),
        ("disks:1+kill", Result(), ["no command ran within 30 s after the leader was killed"]),
        ("links:1+queue", Result(overlaps=2), ["2 queued commands overlapped with another"]),
        ("links:1+kill", Result(resumed_s=5, has_recovered=False), ["a command failed after the recovery"]),
    ],
)
def test_case_fails_only_for_what_lockd_promises_in_it(case, result, expected):
    assert [*problems(CASES[case], result)] == expected


@pytest.mark.parametrize(
    ("journal", "overlaps"),
    [
        ("begin 1,end 1,begin 2,end 2", 0),
        ("begin 1,begin 2,end 1,end 2", 1),
        ("begin 1,begin 2,end 2,begin 3,end 1", 2),
        ("begin 1,begin 2,end 2", 0),
    ],
)
def test_command_overlaps_if_it_begins_before_another_ends(journal, overlaps):
    assert count_overlaps(journal.replace(",", "\n")) == overlaps


def test_table_gives_the_ratio_of_the_median_times():
    lockd, etcd = Result(Commands([2, 3, 9])), Result(Commands([6], ["late"]), new_terms=4, job_error="gone")
    assert [*rows(CASES["links:1"], lockd, etcd)] == [
        ["links:1", "lockd", "3", "0", "3.0 s", "0.50", "0", "kept", ""],
        ["", "etcd", "1", "1", "6.0 s", "", "4", "LOST", ""],
    ]


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.external
@pytest.mark.linux
def test_commands_run_and_a_job_keeps_its_lock_on_slow_disks_and_links():
    result = CliRunner().invoke(main, ["disks:1", "links:1", "--no-etcd", "--seconds=10"])
    assert result.exit_code == 0, result.output
    medians = [float(line.split("|")[5].split()[0]) for line in result.output.splitlines() if "| lockd |" in line]
    assert len(medians) == 2
    assert min(medians) >= 2, "a lock and its release each wait for the delay"
