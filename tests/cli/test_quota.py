"""Tests `lockd quota` against a real node."""

import json
from collections.abc import Iterator

import pytest

from tests.cli.command import run
from tests.support.cluster import running


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running(tmp_path_factory.mktemp("quota"), size=1) as cluster:
        yield cluster.nodes[1].endpoint


@pytest.fixture(autouse=True)
def none_left(endpoint: str) -> Iterator[None]:
    yield
    for quota in json.loads(run(endpoint, "quota", "list", "-o", "json").stdout)["quotas"]:
        run(endpoint, "quota", "remove", "--prefix", quota["prefix"])


@pytest.mark.slow
def test_quota_is_listed_and_enforced(endpoint: str) -> None:
    assert run(endpoint, "quota", "list").stderr == "there are no quotas\n"
    done = run(endpoint, "quota", "set", "--prefix", "ci/", "--holds", "1", "--waiters", "5")
    assert (done.exit_code, done.output) == (0, "")
    token = run(endpoint, "lock", "ci/a").stdout.strip()
    listed = run(endpoint, "quota", "list")
    assert listed.stdout.split("\n")[0].split() == ["PREFIX", "HOLDS", "WAITERS"]
    assert listed.stdout.split("\n")[1].split() == ["ci/", "1", "of", "1", "0", "of", "5"]
    (quota,) = json.loads(run(endpoint, "quota", "list", "-o", "json").stdout)["quotas"]
    assert quota == {
        "prefix": "ci/",
        "identity": "",
        "holds": {"most": 1, "used": 1},
        "waiters": {"most": 5, "used": 0},
        "sessions": None,
        "runs": None,
    }
    refused = run(endpoint, "lock", "ci/b")
    assert refused.exit_code == 69
    said = "lockd: refused, and nothing was changed: the quota of the prefix 'ci/' is used up: 1 of 1 locks are held. "
    assert refused.stderr.startswith(said)
    assert "the quota for ci/ is used up: 1 of 1 holds" in run(endpoint, "status").stderr
    (finding,) = [
        each for each in json.loads(run(endpoint, "doctor", "--json").stdout)["findings"] if each["about"] == "quotas"
    ]
    assert "lockd quota set --prefix ci/ --holds N" in finding["do"]
    run(endpoint, "unlock", "ci/a", "--token", token)
    assert run(endpoint, "lock", "ci/b", "--ttl", "2").exit_code == 0


def test_quota_below_current_usage_warns_and_keeps_existing_holds(endpoint: str) -> None:
    token = run(endpoint, "lock", "old/a").stdout.strip()
    done = run(endpoint, "quota", "set", "--prefix", "old/", "--holds", "0")
    assert done.exit_code == 0
    assert done.stderr.startswith("old/ is over its quota (holds: 1 of 0). Existing ones are kept")
    assert run(endpoint, "unlock", "old/a", "--token", token).exit_code == 0


def test_removed_quota_is_not_enforced(endpoint: str) -> None:
    run(endpoint, "quota", "set", "--prefix", "no/", "--holds", "0")
    assert run(endpoint, "quota", "remove", "--prefix", "no/").exit_code == 0
    again = run(endpoint, "quota", "remove", "--prefix", "no/")
    assert again.exit_code == 1, again.stderr
    assert "there is no quota for no/" in again.stderr
    assert run(endpoint, "lock", "no/a", "--ttl", "2").exit_code == 0


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("set", "--holds", "1"), "pass either --prefix or --identity"),
        (("set", "--prefix", "a", "--identity", "b", "--holds", "1"), "pass either --prefix or --identity"),
        (("set", "--prefix", "a"), "pass --holds, --waiters, --sessions or --runs"),
        (("set", "--prefix", "a", "--sessions", "1"), "--sessions requires --identity"),
        (("remove",), "pass either --prefix or --identity"),
    ],
)
def test_quota_usage_error_names_the_missing_option(endpoint: str, arguments: tuple[str, ...], said: str) -> None:
    result = run(endpoint, "quota", *arguments)
    assert result.exit_code == 64, result.stderr
    assert said in result.stderr
