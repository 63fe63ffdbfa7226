"""Runs the guide's queries for missing workers on example metrics, with Prometheus's promtool."""

import json
import re
import shutil
import subprocess

import pytest

from lockd.workflows.jobs import State
from tests.support.cluster import ROOT

pytestmark = [
    pytest.mark.needs("promtool"),
    pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed (apt-get install prometheus)"),
]


def samples(instance, counts):
    """Returns a service's job counts in promtool's notation, in which "1+2x3" stands for 1, 3, 5 and 7."""
    return [
        {
            "series": f'lockd_workflow_jobs{{instance="{instance}", state="{state}"}}',
            "values": counts.get(state, "0x20"),
        }
        for state in State
    ]


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        pytest.param({}, [], id="idle"),
        pytest.param({"QUEUED": "5x20", "RUNNING": "1x20", "SUCCEEDED": "0+1x20"}, [], id="busy"),
        pytest.param({"QUEUED": "5x20", "RUNNING": "0 1 " * 10, "FAILED": "0+1x20"}, [], id="short jobs"),
        pytest.param({"QUEUED": "5x20"}, ["NoWorker"], id="no worker"),
        pytest.param({"QUEUED": "5x20", "RUNNING": "1x5 0x14"}, ["NoWorker"], id="stopped worker"),
        pytest.param({"QUEUED": "5x20", "RUNNING": "1x20"}, ["NoProgress"], id="killed worker"),
    ],
)
def test_queries_in_the_guide_find_only_a_service_without_workers(tmp_path, counts, expected):
    guide = (ROOT / "docs/workflows/services.md").read_text()
    queries = zip(("NoWorker", "NoProgress"), re.findall(r"```promql\n(.*?)```", guide, re.DOTALL), strict=True)
    healthy = samples("other", {"QUEUED": "5x20", "RUNNING": "1x20", "SUCCEEDED": "0+1x20"})
    checks = [
        {
            "expr": f"group by (instance) ({query})",
            "eval_time": "19m",
            "exp_samples": [{"labels": '{instance="tested"}', "value": 1}] if name in expected else [],
        }
        for name, query in queries
    ]
    case = {"interval": "1m", "input_series": samples("tested", counts) + healthy, "promql_expr_test": checks}
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"tests": [case]}))

    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)

    assert done.returncode == 0, done.stdout + done.stderr
