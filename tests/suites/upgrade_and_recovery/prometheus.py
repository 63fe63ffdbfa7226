"""Runs a real Prometheus that watches a cluster, with the manual's configuration and the shipped alert rules."""

import json
import re
import subprocess
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import click
import httpx
import yaml

from tests.suites.upgrade_and_recovery.hosts import Hosts
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

SPEED = 5
"""All durations in the rules are divided by this. Restarts take their real time, so a higher value would page."""

SLOW_MACHINE = {"LockdSlowDisk", "LockdSlowCalls", "LockdClusterSlow"}
"""These alerts can be true at any time."""

_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def shortened(rules: str) -> str:
    return re.sub(r"\b(\d+)([smhd])\b", lambda found: f"{int(found[1]) * _SECONDS[found[2]] // SPEED}s", rules)


class Prometheus:
    """Controls which nodes a Prometheus server scrapes, and reads its alerts."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self.address = f"127.0.0.1:{free_port()}"
        self.targets = hosts.folder / "targets.json"

    def _get(self, path: str, **parameters: str) -> Any:
        url = f"http://{self.address}/api/v1/{path}"
        return httpx.get(url, params=parameters, trust_env=False, timeout=TIMEOUT_S).raise_for_status().json()["data"]

    def _labels(self, query: str, label: str) -> set[str]:
        return {series["metric"][label] for series in self._get("query", query=query)["result"]}

    def scrape(self, ids: Iterable[int]) -> None:
        """Makes these nodes the only targets, and waits until queries see exactly their metrics."""
        targets = {f"127.0.0.1:{self._hosts.http_ports[id]}" for id in ids}
        self.targets.write_text(json.dumps([{"targets": sorted(targets)}]))

        def is_applied() -> bool:
            with suppress(httpx.HTTPError):  # The server may still be starting.
                return self._labels("lockd_ready", "instance") == targets
            return False

        eventually(is_applied, every_s=0.5)

    def _firing(self, name: str) -> dict[str, str]:
        alerts = (each for each in self._get("alerts")["alerts"] if each["state"] == "firing")
        return next((each["annotations"] for each in alerts if each["labels"]["alertname"] == name), {})

    def wait_for(self, name: str) -> str:
        """Waits until an alert fires, and returns its description."""
        annotations = eventually(lambda: self._firing(name), every_s=0.5)
        click.echo(f"{name} fires: {annotations['summary']}")
        return annotations["description"]

    def wait_for_end(self, name: str) -> None:
        eventually(lambda: not self._firing(name), every_s=0.5)
        click.echo(f"{name} has ended")

    def let_pass(self, seconds: float) -> None:
        """Waits until the rules have been evaluated for what they would count as this many seconds."""
        end = time.time() + seconds / SPEED
        eventually(lambda: self._labels(f"timestamp(up) > {end}", "job"), every_s=0.5)

    @contextmanager
    def allowing(self, allowed: Collection[str] = ()) -> Iterator[None]:
        """Asserts that no other alert starts to fire during the block, and that every rule can be evaluated."""
        began = time.monotonic()
        yield
        period = f"{time.monotonic() - began + 1:.0f}s"
        firing = 'ALERTS{alertstate="firing"}'
        fired = self._labels(f"max_over_time({firing}[{period}]) unless {firing} offset {period}", "alertname")
        if fired:
            click.echo(f"       alerts: {', '.join(sorted(fired))}")
        assert fired <= {*allowed, *SLOW_MACHINE}, f"unexpected alerts among {sorted(fired)}"
        assert "Evaluating rule failed" not in (self._hosts.folder / "prometheus.log").read_text()


def _configuration(hosts: Hosts, prometheus: Prometheus) -> str:
    """Returns the prometheus.yml of the manual, with the addresses and credentials of this cluster."""
    (printed,) = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/operations/monitoring.md").read_text(), re.DOTALL)
    config = yaml.safe_load(printed) | {"global": {"scrape_interval": "2s", "evaluation_interval": "2s"}}
    (job,) = config["scrape_configs"]
    files = {name: str(file) for name, file in hosts.secured.credentials("dashboard").items()}
    del job["static_configs"]
    job["file_sd_configs"] = [{"files": [str(prometheus.targets)], "refresh_interval": "1s"}]
    job["authorization"]["credentials_file"] = files["token_file"]
    job["tls_config"]["ca_file"] = files["cacert"]
    if "cert" in files:
        job["tls_config"] |= {"cert_file": files["cert"], "key_file": files["key"]}
    return json.dumps(config)


@contextmanager
def watching(hosts: Hosts) -> Iterator[Prometheus]:
    """Runs Prometheus until the block ends. The nodes must be running."""
    prometheus = Prometheus(hosts)
    rules = ROOT / "packaging/prometheus/lockd.rules.yml"
    (hosts.folder / rules.name).write_text(shortened(rules.read_text()))
    (hosts.folder / "prometheus.yml").write_text(_configuration(hosts, prometheus))
    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=metrics",
        f"--web.listen-address={prometheus.address}",
    ]
    with (
        (hosts.folder / "prometheus.log").open("wb") as log,
        subprocess.Popen(command, cwd=hosts.folder, stdout=log, stderr=log) as process,
    ):
        try:
            prometheus.scrape(hosts.nodes)
            yield prometheus
        finally:
            process.terminate()
