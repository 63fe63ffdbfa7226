"""Tests `lockd renew` against a real node, whose clock the tests move."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from structlog.testing import capture_logs

from lockd_client import LockLost
from tests.cli.command import run
from tests.support.eventually import TIMEOUT_S


@pytest.fixture(autouse=True)
def no_node_logs():
    with capture_logs():
        yield


@pytest.fixture
def cli(lockd_server):
    return lambda line: run(lockd_server.endpoint, *line.split())


def test_renewed_locks_outlast_their_first_lease_and_expire_after_the_last(cli, lockd_server):
    token = cli("lock deploy db --ttl 20m").stdout.strip()
    whole_ttl = pytest.approx(20 * 60, abs=1)
    for _ in range(2):
        lockd_server.advance(15 * 60)
        answer = json.loads(cli(f"renew deploy --token {token} -o json").stdout)
        assert answer == {"name": "deploy", "token": int(token), "renewed": True, "lease_remaining": whole_ttl}
    assert cli("lock db").exit_code == 1

    lockd_server.advance(21 * 60)
    assert cli("lock deploy --owner bob").exit_code == 0
    late = cli(f"renew deploy --token {token}")
    assert late.exit_code == 1
    assert f"token {token} does not hold deploy" in late.stderr
    assert "deploy is held by bob" in late.stderr


def test_token_of_another_lock_is_not_renewed(cli, lockd_server):
    token = cli("lock other --ttl 60").stdout.strip()
    lockd_server.advance(50)
    assert cli(f"renew deploy --token {token}").exit_code == 1
    assert json.loads(cli("info other -o json").stdout)["holders"][0]["lease_remaining"] <= 10


def test_lock_without_a_ttl_is_only_checked(cli):
    token = cli("lock deploy").stdout.strip()
    assert cli(f"renew deploy --token {token}").exit_code == 0
    cli(f"unlock deploy --token {token}")
    assert cli(f"renew deploy --token {token}").exit_code == 1


def test_hold_of_a_session_is_refused(cli, lockd_server):
    with (
        lockd_server.client() as client,
        client.open_session() as session,
        client.lock("deploy", session=session) as lock,
    ):
        refused = cli(f"renew deploy --token {lock.token}")
    assert refused.exit_code == 65
    assert "belongs to a session" in refused.stderr


def test_lock_without_a_ttl_is_refused_while_it_is_being_broken(cli, lockd_server):
    lock = lockd_server.client().lock("deploy", ttl=0)
    assert lock.acquire()
    token = lock.token
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lockd_server.client().break_hold, token, reason="it hangs")
        assert lock.lost.wait(TIMEOUT_S)
        refused = cli(f"renew deploy --token {token}")
        with pytest.raises(LockLost):
            lock.release()
    assert refused.exit_code == 1
    assert "is being broken" in refused.stderr
