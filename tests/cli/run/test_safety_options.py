"""Tests that the options that protect a job have their effect, however the job gets its lock."""

import pytest

from tests.cli.command import run

pytestmark = [pytest.mark.slow, pytest.mark.forked_lockd]

TAKE_OVER = "--take-over $(lockd lock a --ttl 600)"


def is_free(client):
    return client.try_lock("a", ttl=30).acquired


@pytest.mark.parametrize("way", ["a", "a --once v1", TAKE_OVER])
def test_run_at_its_time_limit_keeps_others_out_for_its_lock_delay(sh, lockd_server, lockd_client, way):
    assert sh.run(f"lockd run {way} --ttl 600 --time-limit 0.1 --lock-delay 5 -- sleep 600")[0] == 124
    assert not is_free(lockd_client)
    lockd_server.expire("a")
    assert not is_free(lockd_client)
    lockd_server.advance(6)
    assert is_free(lockd_client)


def test_lock_that_is_taken_over_keeps_others_out_for_its_lock_delay(lockd_server, lockd_client):
    ticket = lockd_client.try_lock("a", ttl=30).token
    assert run(lockd_server.endpoint, "lock", f"--take-over={ticket}", "--ttl=30", "--lock-delay=5").exit_code == 0
    lockd_server.expire("a")
    assert not is_free(lockd_client)


@pytest.mark.parametrize("way", ["a", TAKE_OVER])
def test_run_at_its_time_limit_keeps_its_lock_for_its_minimum_time(sh, lockd_server, lockd_client, way):
    assert sh.run(f"lockd run {way} --ttl 60 --time-limit 0.1 --at-least 600 -- sleep 600")[0] == 124
    lockd_server.advance(70)
    assert not is_free(lockd_client)
