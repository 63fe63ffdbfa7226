"""Tests the hint for installing the workflow services' dependencies, which the server's package lists."""

from lockd_client._config.extras import install


def test_install_hint_finds_an_extra_that_only_the_server_has() -> None:
    assert "'pymysql>=" in install("workflows")
