"""Tests the order in which the random walk chooses its tasks, without any nodes."""

from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from tests.suites.faults.plans import PRESETS, _schedule
from tests.suites.faults.walk import Walk


@pytest.mark.parametrize("seed", range(5))
def test_walk_reaches_every_ordered_pair_of_tasks_within_150_faults(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Walk, "_use_up_tolerance", lambda _: None)
    plan = PRESETS["operations"]
    cluster = SimpleNamespace(folder=tmp_path, nodes=range(3))
    operator: Any = SimpleNamespace(cluster=cluster, released=None, holds_version=True, backups=["one"])
    trial: Any = SimpleNamespace(took_s=0.0)
    walk = Walk(operator, plan.fault_names, tmp_path, Random(seed))
    for name in _schedule(plan, trial, operator, Random(seed), walk):
        walk.do(name, lambda _: "")
        size = len(cluster.nodes) + {"add": 1, "remove": -1}.get(name, 0)
        cluster.nodes = range(size)
        trial.took_s += 60 * plan.minutes / 150
    assert walk.report() == "81 of 81 ordered pairs of tasks occurred"
