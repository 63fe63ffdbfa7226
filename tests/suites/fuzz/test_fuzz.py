"""Runs a short `make suite NAME=fuzz` with a fixed seed."""

from pathlib import Path

import pytest

from tests.suites.fuzz.run import run

SEED = 1


@pytest.mark.long("fuzzes")
@pytest.mark.parametrize(
    ("surface", "seconds", "options"),
    [
        ("rpc", 4.0, {}),
        ("redis", 3.0, {}),
        ("peers", 4.0, {}),
        ("disk", 4.0, {}),
        ("store", 1.0, {}),
        ("connections", 2.0, {"phases": ["few descriptors"], "scale": 0.5}),
        ("connections", 4.0, {"phases": ["idle", "channels", "unread health", "unread streams"], "scale": 0.05}),
        ("connections", 1.5, {"phases": ["churn", "flood", "overload"]}),
    ],
    ids=["rpc", "redis", "peers", "disk", "store", "few descriptors", "connections", "short connections"],
)
def test_fuzzer_finds_no_bugs(tmp_path: Path, surface: str, seconds: float, options: dict[str, object]):
    assert run(surface, seconds, SEED, tmp_path, **options).found == []
