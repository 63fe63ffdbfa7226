"""Checks that the dashboard and the alert rules in packaging/ match a node's metrics, and that Prometheus
accepts them.
"""

import asyncio
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from lockd.config import RedisSettings
from tests.conventions.sources import ROOT
from tests.support.node import running_with_http

RULES = ROOT / "packaging/prometheus/lockd.rules.yml"
DASHBOARD = ROOT / "packaging/grafana/lockd.json"
RUNBOOKS = ROOT / "docs/alerts.md"
ALERTS = Path(__file__).with_name("metrics_alerts.yml")

NAMES = re.compile(r"\b(?:lockd|process|python)_[a-z_]+\b")
OF_HISTOGRAMS = re.compile(r"_(bucket|sum|count)$")
FROM_SETTINGS = {
    "lockd_certificate_expiry_timestamp_seconds",
    "lockd_state_size_max_bytes",
    "lockd_disk_free_bytes",
    "lockd_disk_size_bytes",
    "lockd_quota_used",
    "lockd_quota_max",
}
"""These metrics exist only on a node that has a certificate, a state size limit, a disk or a quota."""


@pytest.fixture(scope="module")
def told() -> str:
    """Provides the metrics that a node exports after one HTTP call."""

    async def go() -> str:
        async with running_with_http(redis=RedisSettings()) as (_, http):
            await http.post("/v1/lock", json={"name": "a", "ttlMs": 1})
            await http.post("/v1/lock", json={"name": "a"})
            answer = await http.get("/metrics")
            return str(answer.text)

    return asyncio.run(go())


def alerts(file: Path = RULES) -> list[dict[str, Any]]:
    return [rule for group in yaml.safe_load(file.read_text())["groups"] for rule in group["rules"]]


def expressions() -> Iterator[str]:
    """Returns the dashboard's PromQL expressions, with values filled in for its variables."""
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        for target in panel.get("targets", ()):
            yield target["expr"].replace("$__rate_interval", "5m").replace("$job", "lockd").replace("$instance", ".*")


def promtool(*arguments: str, given: str = "") -> str:
    if not shutil.which("promtool"):
        pytest.skip("promtool is not installed: it comes with Debian's package prometheus")
    run = subprocess.run(["promtool", *arguments], input=given, capture_output=True, text=True)
    assert run.returncode == 0, run.stdout + run.stderr
    return run.stdout + run.stderr


def test_node_exports_every_metric_that_the_dashboard_and_alerts_use(told: str):
    known = {line.split()[2] for line in told.splitlines() if line.startswith("# TYPE")} | FROM_SETTINGS
    asked = {name for text in (*expressions(), *(rule["expr"] for rule in alerts())) for name in NAMES.findall(text)}
    assert {OF_HISTOGRAMS.sub("", name) for name in asked} - known == set()


def test_node_exports_every_metric_that_the_reference_names(told: str):
    named = set(re.findall(r"`(lockd_\w+)`", (ROOT / "docs/reference/metrics.md").read_text()))
    exported = {line.split()[2] for line in told.splitlines() if line.startswith("# TYPE lockd_")}
    assert named
    assert named - exported - FROM_SETTINGS == set()


def test_each_alert_has_a_severity_and_a_description():
    for rule in alerts():
        assert rule["labels"]["severity"] in ("page", "ticket")
        assert len(rule["annotations"]["description"]) > 100


def test_each_alert_has_a_section_under_its_severity():
    _, *parts = re.split(r"(?m)^## Severity: (\w+)$", RUNBOOKS.read_text())
    sections = [
        (name, severity)
        for severity, text in zip(parts[::2], parts[1::2], strict=True)
        for name in re.findall(r"(?m)^### (\w+)\n\n[^#\s]", text)
    ]
    assert sorted(sections) == sorted((rule["alert"], rule["labels"]["severity"]) for rule in alerts())


def test_each_alert_links_to_its_section():
    for rule in alerts():
        assert rule["annotations"]["runbook"] == f"{RUNBOOKS.relative_to(ROOT)}#{rule['alert'].lower()}"


def test_documented_command_turns_each_runbook_into_a_url(tmp_path: Path):
    (command,) = re.findall(r"```sh\n(.*?)```", RUNBOOKS.read_text(), re.DOTALL)
    copy = Path(shutil.copy(RULES, tmp_path))
    subprocess.run(["sh", "-ec", command], cwd=tmp_path, check=True)
    for before, after in zip(alerts(), alerts(copy), strict=True):
        url = f"https://git.example.com/lockd/blob/main/{before['annotations']['runbook']}"
        assert after["annotations"]["runbook_url"] == url


def test_grafana_dashboard_panels_do_not_overlap():
    places = [panel["gridPos"] for panel in json.loads(DASHBOARD.read_text())["panels"]]
    taken = [
        (x, y) for at in places for x in range(at["x"], at["x"] + at["w"]) for y in range(at["y"], at["y"] + at["h"])
    ]
    assert len(taken) == len(set(taken))
    assert max(x for x, _ in taken) < 24


@pytest.mark.needs("promtool")
def test_metrics_pass_promtool_check(told: str):
    promtool("check", "metrics", given=told)


@pytest.mark.needs("promtool")
def test_alert_rules_pass_their_promtool_tests():
    promtool("check", "rules", str(RULES))
    assert "SUCCESS" in promtool("test", "rules", str(ALERTS))


@pytest.mark.needs("promtool")
def test_grafana_dashboard_queries_pass_promtool_check(tmp_path: Path):
    rules = [{"record": f"panel:{number}", "expr": text} for number, text in enumerate(expressions())]
    file = tmp_path / "panels.yml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))
    promtool("check", "rules", str(file))
