"""Tests that the options that protect a job have their effect, however the job gets its lock."""

import pytest

from tests.cli.command import run
from tests.cli.running import lockd_run, on_a_terminal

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


def test_run_with_a_ticket_for_a_record_waits_for_its_minimum_time_before_it_releases(lockd_server, lockd_client):
    with lockd_client.run_lock("a", "v1") as lock:
        ticket = lock.detach(600)
    command = lockd_run("true", f"--take-over={ticket}", "--ttl=120", "--at-least=600")
    with on_a_terminal(lockd_server, *command) as terminal:
        terminal.sees("press Ctrl-C to exit")
        assert not is_free(lockd_client)
