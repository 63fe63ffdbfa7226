"""Tests the defaults that a service's `--settings` prints."""

import re
from pathlib import Path

import pytest

from lockd.workflows import handover
from lockd.workflows.event.workflow import AT_ONCE
from lockd.workflows.serving.listen_settings import HOST, ListenSettings
from lockd.workflows.serving.main import PORTS, Kind, names
from lockd.workflows.settings import CommonSettings


@pytest.mark.parametrize("kind", ["handover", "event"])
def test_every_setting_shows_its_default(kind: Kind) -> None:
    assert [name for name, text in names(kind).items() if "(default: " not in text] == []


@pytest.mark.parametrize(
    "name",
    ["allow_insecure", "copy_job_user", "copy_threads", "outage_max", "report_exchange", "retry_wait", "service_max"],
)
def test_setting_a_printed_default_changes_nothing(name: str, tmp_path: Path) -> None:
    (default,) = re.findall(r"\(default: (\w+)", names("handover")[name])
    assert handover.Settings.of({name: default}, tmp_path) == handover.Settings.of({}, tmp_path)
    assert CommonSettings.of({name: default}, tmp_path) == CommonSettings.of({}, tmp_path)
    assert ListenSettings.of({name: default}, 2180) == ListenSettings.of({}, 2180)


def test_defaults_that_differ_between_the_services_are_shown_for_each(tmp_path: Path) -> None:
    workflow = handover.build_workflow(handover.Settings.of({}, tmp_path))
    assert f" {workflow.at_once} handovers" in names("handover")["at_once"]
    assert f" {AT_ONCE} eHive jobs" in names("event")["at_once"]
    for kind, port in PORTS.items():
        assert f"{HOST}:{port} for {kind}s" in names(kind)["grpc_listen"]
