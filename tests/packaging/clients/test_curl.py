"""Runs the example of a safe retry in docs/clients/http.md."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.packaging.clients.nodes import http_endpoint, running

pytestmark = pytest.mark.external


def test_repeating_the_curl_example_acquires_no_more_semaphore_slots(tmp_path: Path) -> None:
    (example,) = re.findall(r"^```sh\n(.*?)^```$", (ROOT / "docs" / "clients/http.md").read_text(), re.M | re.S)
    with running(tmp_path, size=1) as cluster:
        lines = example.replace("127.0.0.1:2081", http_endpoint(cluster.nodes[1].endpoint)).splitlines()
        output = subprocess.check_output(["sh", "-ec", "\n".join([*lines, "echo", lines[-1]])], text=True)
    first, second = map(json.loads, output.splitlines())
    assert first["token"] == second["token"]
    assert first["granted"][0]["heldSlots"] == second["granted"][0]["heldSlots"] == [0, 1]
    assert int(second["leaseRemainingMs"]) > 0
