"""Runs a small share of `make suite NAME=slurm`, and checks that the suite covers the whole page."""

import os
import random
import subprocess
import sys

import pytest

from tests.suites.holder_failures.journal import Journal
from tests.suites.slurm.cells import PAGE, QUICK_EVENTS, RECIPES, matrix, mistakes
from tests.suites.slurm.scheduler import missing_programs
from tests.support.cluster import ROOT
from tests.support.examples import blocks

SEED = 1
SAMPLE = 6


def test_suite_runs_every_job_script_of_the_page():
    assert sorted(recipe.script for recipe in RECIPES.values()) == sorted(blocks(PAGE, "", "bash"))


def test_each_deliberate_mistake_changes_its_recipe():
    assert [str(cell) for cell in mistakes() if cell.script == cell.recipe.script] == []


def test_journal_reports_only_the_work_after_the_next_holders_grant(tmp_path):
    journal = Journal(tmp_path)
    (tmp_path / "journal").write_text("7 started 1.0\n7 working 1.1\n")
    journal.note_next_holder("granted")
    assert journal.after_next_holder() == []
    with (tmp_path / "journal").open("a") as file:
        file.write("7 working 1.2\n")
    assert journal.after_next_holder() == [("7", "working", 1.2)]


@pytest.mark.slow
@pytest.mark.needs("Slurm")
@pytest.mark.linux
@pytest.mark.skipif(os.geteuid() != 0 or bool(missing_programs()), reason="needs root and Slurm")
def test_cancelled_program_gets_one_sigterm_in_each_mode_and_a_sample_of_other_cells_passes():
    quick = [cell for cell in matrix() if cell.event in QUICK_EVENTS and cell.recipe.name != "snakemake"]
    sample = map(str, random.Random(SEED).sample(quick, SAMPLE))
    patterns = ["*/licence/cancel", "linuxproc/*/every-sigterm", *sample]
    command = [sys.executable, "-m", "tests.suites.slurm.run", "--at-once=3", *(f"--cell={each}" for each in patterns)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "passed pgid/licence/cancel\n" in done.stdout
