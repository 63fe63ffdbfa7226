"""Tests the URL of lockd's console, to which the pages of the workflow services link."""

from pathlib import Path

import pytest

from lockd.workflows.settings import BadSetting, CommonSettings


@pytest.mark.parametrize(
    ("values", "url"),
    [
        ({}, "http://127.0.0.1:2081/ui/"),
        ({"lockd_endpoints": "[::1]:3000,127.0.0.1:4000"}, "http://[::1]:3001/ui/"),
        ({"lockd_console": "https://locks.example/console"}, "https://locks.example/console/ui/"),
        ({"lockd_console": "https://locks.example:2081/ui/"}, "https://locks.example:2081/ui/"),
    ],
)
def test_console_url_is_configured_or_derived_from_the_first_endpoint(
    values: dict[str, str], url: str, tmp_path: Path
) -> None:
    assert CommonSettings.of(values, tmp_path).console_url() == url


@pytest.mark.parametrize("url", ["javascript:alert(1)", "locks.example", "https://ann:secret@locks.example/"])
def test_invalid_console_url_is_refused(url: str, tmp_path: Path) -> None:
    with pytest.raises(BadSetting, match="lockd_console must be a URL"):
        CommonSettings.of({"lockd_console": url}, tmp_path)
