"""Uses the commands, exit codes and JSON fields in the manual of release 0.21. ../README.md says when it may change.

    python commands.py ENDPOINT CACERT TOKEN_FILE

The commands run in this process, as `python -m lockd` would run them. It prints the path of lockd's code.
"""

import contextlib
import io
import json
import os
import runpy
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HOLD = """name mode token owner reason metadata acquired_ms age ttl lease_remaining session_id agent count names
    identity key attempt"""
LOCK = "name is_free holders waiters holders_count waiters_count delayed_until_ms delay_remaining clock_ms"
ATTEMPT = "names mode acquired outcome token ttl lease_remaining in_the_way"
RELEASE = "name token released outcome holders"
EVENT = "revision kind wants clock_ms token owner session_id reason by by_identity by_credential"
HISTORY = """name mode others token owner session_id reason began lasted waited end why by by_identity by_credential
    key attempt succeeded refused"""
RUN = "name key succeeded running attempts token owner identity began ended expires_in every state"
JOB = "name every last_attempt last_success overdue_at overdue state"
SAVED = "file bytes machine taken_unix_ms nodes is_complete locks waiters leases tokens records"
TOKEN = "id name role prefixes created_ms created_by"
STATUS = "endpoint node_id version commit role leader_id term clock_ms commit_index applied_index held_locks peers"


def lockd(*arguments: str, ends_with: int = 0) -> str:
    """Runs a command, checks its exit code, and returns its standard output."""
    printed, errors = io.BytesIO(), io.StringIO()
    output = io.TextIOWrapper(printed, "utf-8")
    sys.argv = ["lockd", *arguments]
    code: object = None
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
        try:
            runpy.run_module("lockd", run_name="__main__")
        except SystemExit as end:
            code = end.code or 0
    output.flush()
    text = printed.getvalue().decode()
    assert code == ends_with, f"lockd {' '.join(arguments)} ended with {code}, not {ends_with}: {errors.getvalue()}"
    return text


def asked(fields: str, *arguments: str, ends_with: int = 0) -> Any:
    """Runs a command with `-o json`, and returns its output after checking that it has these fields."""
    answer = json.loads(lockd(*arguments, "-o", "json", ends_with=ends_with))
    look(answer[0] if isinstance(answer, list) else answer, fields)
    return answer


def look(answer: dict[str, Any], fields: str) -> None:
    missing = set(fields.split()) - set(answer)
    assert not missing, f"no {missing} in {answer}"


def take_and_release() -> None:
    token = int(lockd("lock", "x", "--ttl", "60", "--owner", "ann", "--reason", "r", "--lock-delay", "0"))
    refused = asked(ATTEMPT, "lock", "x", "--no-wait", ends_with=1)
    assert (refused["acquired"], refused["outcome"], refused["token"]) == (False, "HELD_BY_OTHER", 0)
    look(refused["in_the_way"][0], LOCK)
    lockd("lock", "x", "--wait", "0.05", ends_with=1)

    (hold,) = asked("holders", "list", "x", "--owner", "ann")["holders"]
    look(hold, HOLD)
    assert (hold["name"], hold["token"], hold["owner"], hold["mode"]) == ("x", token, "ann", "EXCLUSIVE")
    assert asked("holders waiters", "list", "--waiters")["waiters"] == []
    assert asked(LOCK, "info", "x")["holders_count"] == 1
    look(asked("lock chain is_whole", "explain", "x")["lock"], LOCK)
    assert asked(f"{LOCK} waited", "wait", "x", "--timeout", "0", ends_with=1)["is_free"] is False

    assert asked(RELEASE, "unlock", "x", "--token", str(token + 1), ends_with=1)["outcome"] == "NOT_HELD"
    assert asked(RELEASE, "unlock", "x", "--token", str(token))["released"] is True
    lockd("wait", "x")
    granted = asked(ATTEMPT, "lock", "x", "y", "--shared")
    assert (granted["names"], granted["mode"], granted["outcome"]) == (["x", "y"], "SHARED", "GRANTED")
    asked(RELEASE, "break", "x", "--token", str(granted["token"]), "--reason", "its host is gone", "--yes")


def run_a_command(folder: Path) -> None:
    seen = folder / "seen"
    lockd("run", "x", "--", "sh", "-c", f'echo "$LOCKD_NAME $LOCKD_FENCE" > {seen}')
    name, token = seen.read_text().split()
    assert (name, int(token) > 0) == ("x", True)
    lockd("run", "x", "--", "sh", "-c", f"{sys.executable} -m lockd info x -o json > {seen}")
    assert json.loads(seen.read_text())["holders"][0]["ttl"] == 30
    lockd("run", "x", "--ttl", "20", "--wait", "5", "--", "sh", "-c", "exit 7", ends_with=7)
    lockd("run", "x", "--forward-to", "command", "--", "true")
    lockd("run", "x", "--single-sigterm", "-c", f"true && echo shell > {seen}")
    assert seen.read_text() == "shell\n"
    lockd("run", "x", "--time-limit", "0.2", "--", "sleep", "600", ends_with=124)
    held = lockd("lock", "x").strip()
    lockd("run", "-n", "-E", "9", "x", "--", "true", ends_with=9)
    lockd("run", "-n", "x", "--", "true", ends_with=1)
    lockd("unlock", "x", "--token", held)
    lockd("run", "x", "--", str(folder / "no such program"), ends_with=127)


def use_modes() -> None:
    lockd("slots", "set", "gpu", "4")
    assert "gpu" in lockd("slots", "list")
    lockd("run", "gpu", "--take", "2", "--independent", "--", "sh", "-c", 'test "$LOCKD_SLOTS" = 0,1')
    lockd("slots", "remove", "gpu")
    lockd("run", "db/a", "--slot-of", "copy=4", "--when-wanted", "TERM", "--", "true")

    lockd("freeze", "db/", "--reason", "disk swap")
    lockd("lock", "db/a", "--no-wait", ends_with=1)
    lockd("thaw", "db/")
    lockd("run", "db/", "--tree", "--shared", "--", "true")

    token = lockd("lock", "export/7", "--ttl", "10m", "--shared").strip()
    token = lockd("convert", "export/7", "--token", token).strip()
    token = lockd("lock", "--take-over", token, "--ttl", "10m").strip()
    lockd("ask", "export/7", "--reason", "deploy")
    assert asked(LOCK, "info", "export/7")["holders"][0]["asked"]["reason"] == "deploy"
    lockd("run", "export/7", "--take-over", token, "--", "sh", "-c", 'test "$LOCKD_NAME" = export/7')
    assert asked(LOCK, "info", "export/7")["is_free"]
    assert asked("totals holders names refusals", "report", "--since", "1h", "-n", "2")["totals"]["holds"] > 0


def run_once(folder: Path) -> None:
    seen = folder / "attempts"

    def build(key: str, status: int, *options: str, ends_with: int) -> None:
        script = f'echo "$LOCKD_RUN_KEY $LOCKD_ATTEMPT" >> {seen}; exit {status}'
        lockd("run", "index", "--once", key, *options, "--", "sh", "-c", script, ends_with=ends_with)

    build("v1", 3, ends_with=3)
    build("v1", 0, "--attempts", "1", ends_with=1)
    build("v1", 0, "--keep", "1h", ends_with=0)
    build("v1", 3, "--quiet", ends_with=0)
    (record,) = asked("runs", "runs", "list", "index", "--limit", "5")["runs"]
    look(record, RUN)
    assert (record["key"], record["succeeded"], record["attempts"]) == ("v1", True, 2)
    assert 0 < record["expires_in"] <= 3_600
    assert asked("name key forgotten", "runs", "forget", "index", "v1")["forgotten"] is True
    lockd("runs", "forget", "index", "v1", ends_with=1)
    build("v1", 0, ends_with=0)
    build("v2", 3, "--no-retry", ends_with=3)
    build("v2", 0, ends_with=1)
    assert seen.read_text().splitlines() == ["v1 1", "v1 2", "v1 1", "v2 1"]
    lockd("run", "digest", "--at-least", "1h", "--", "true")
    lockd("run", "digest", "--no-wait", "--", "true", ends_with=1)

    lockd("run", "cron/backup", "--every", "1w", "--timezone", "UTC", "--", "true")
    (job,) = json.loads(lockd("runs", "jobs", "cron/", "--json"))["jobs"]
    look(job, JOB)
    assert (job["every"], job["overdue"], job["last_success"]["succeeded"]) == (7 * 86_400, False, True)
    lockd("runs", "forget", "cron/backup", "--job")
    assert asked("jobs", "runs", "jobs", "cron/")["jobs"] == []


def run_on_a_schedule() -> None:
    yearly = ("run", "cron/export", "--cron", "@yearly", "--timezone", "UTC", "--overdue-after", "1h")
    lockd(*yearly, "--trust-exit-code", "--", "true")
    lockd(*yearly, "--quiet", "--", "false")
    (job,) = asked("jobs", "runs", "jobs", "cron/")["jobs"]
    look(job, f"{JOB} schedule due_at failed")
    assert (job["schedule"], job["failed"]) == ("@yearly UTC", False)
    lockd("runs", "forget", "--prefix", "cron/export")
    lockd(*yearly, "--", "false", ends_with=1)
    lockd("runs", "forget", "cron/export", "--job")


def hold_a_job_back() -> None:
    yearly = ("run", "cron/report", "--cron", "@yearly", "--")
    lockd(*yearly, "sh", "-c", "exit 3", ends_with=3)
    lockd("runs", "cancel", "cron/report", "--reason", "its query hangs", "--yes")
    assert asked("runs", "runs", "list", "cron/report")["runs"][0]["state"] == "cancelled"
    lockd(*yearly, "true", ends_with=1)
    lockd("runs", "forget", "--prefix", "cron/report")
    lockd("runs", "pause", "cron/report", "--for", "2h", "--reason", "database repairs")
    assert asked("jobs", "runs", "jobs", "cron/report")["jobs"][0]["paused"] is True
    lockd(*yearly, "true", ends_with=1)
    lockd("runs", "resume", "cron/report")
    lockd("runs", "resume", "cron/report", ends_with=1)
    lockd("runs", "forget", "cron/report", "--job")


def renew() -> None:
    token = lockd("lock", "deploy", "--ttl", "20m").strip()
    lockd("renew", "deploy", "--token", token)
    lockd("unlock", "deploy", "--token", token)
    lockd("renew", "deploy", "--token", token, ends_with=1)


def run_a_crontab(folder: Path) -> None:
    """Runs `lockd cron` in a process of its own, since only a signal ends it."""
    crontab = folder / "jobs.crontab"
    crontab.write_text("CRON_TZ=UTC\nPGHOST=db1\n# lockd: crontab/dump --time-limit 2h\n0 4 1 1 * true && true\n")
    assert "crontab/dump" in lockd("cron", "--check", str(crontab))
    command = [sys.executable, "-m", "lockd", "cron", "--catch-up", "5m", str(crontab)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as cron:
        assert cron.stdout is not None
        assert cron.stdout.readline()
        jobs: list[Any] = []
        while not jobs and cron.poll() is None:  # It declares its jobs in the background.
            jobs = asked("jobs", "runs", "jobs", "crontab/")["jobs"]
        cron.terminate()
        assert cron.wait() == 0
    assert (jobs[0]["state"], jobs[0]["last_attempt"]["attempts"]) == ("not_yet_run", 0)
    lockd("runs", "pause", "crontab/dump", "--for", "2h", "--reason", "database repairs")
    subprocess.run(
        [sys.executable, "-m", "lockd", "cron", str(crontab), "--run", "crontab/dump"], check=True, capture_output=True
    )
    (job,) = asked("jobs", "runs", "jobs", "crontab/")["jobs"]
    assert (job["state"], job["last_attempt"]["state"]) == ("paused", "succeeded")


def break_locks() -> None:
    for option in ("--now", "--wait-for-expiry"):
        token = lockd("lock", "x", "--ttl", "60").strip()
        command = ("break", "x", "--token", token, "--reason", "deploy", "--yes", option)
        assert asked(f"{RELEASE} confirmed may_run_for", *command)["released"] is True


def watch() -> None:
    """Runs `lockd watch` in a process of its own, since only a signal ends it."""
    command = [sys.executable, "-m", "lockd", "watch", "x", "--from", "1", "-o", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watching:
        assert watching.stdout is not None
        event = json.loads(watching.stdout.readline())
        watching.send_signal(signal.SIGINT)
        assert watching.wait() == 130
    look(event, EVENT)
    assert (event["kind"], event["wants"]) == ("GRANTED", [{"name": "x", "mode": "EXCLUSIVE"}])


def make_certificates(folder: Path) -> None:
    tls = {"ca": "pki/ca.crt", "cert": "pki/node-{id}.crt", "key": "pki/node-{id}.key"}
    auth = {"tokens": [{"name": "ops", "role": "admin", "file": "pki/ops.token"}]}
    cluster = folder / "cluster.yml"
    nodes = [{"id": 1, "host": "127.0.0.1", "port": 2080}]
    cluster.write_text(json.dumps({"nodes": nodes, "tls": tls, "auth": auth}))  # which YAML takes
    lockd("certs", "init", "--cluster", str(cluster))
    lockd("certs", "node", "--cluster", str(cluster), "--id", "1", "--renew")
    lockd("certs", "client", "ci", "--cluster", str(cluster), "--out", str(folder))
    made = [
        "pki/ca.crt",
        "pki/ca.key",
        "pki/node-1.crt",
        "pki/node-1.key",
        "pki/ops.token",
        "client-ci.crt",
        "client-ci.key",
    ]
    assert [name for name in made if not (folder / name).exists()] == []


def configure(folder: Path, endpoint: str, cacert: str, token_file: str) -> None:
    """Uses every setting of client.toml and of the environment."""
    cert, key = (str(folder / f"client-ci.{each}") for each in ("crt", "key"))
    token = Path(token_file).read_text().strip()
    files = {"cacert": cacert, "cert": cert, "key": key}
    for who in ({"token": token}, {"token_file": token_file}):
        settings = {**files, **who}
        toml = folder / "client.toml"
        lines = [f"{name} = {json.dumps(value)}\n" for name, value in settings.items()]
        toml.write_text(f"endpoints = [{json.dumps(endpoint)}]\n{''.join(lines)}")
        toml.chmod(0o600)
        with environment(LOCKD_CONFIG=str(toml)):
            lockd("list")
        named = {f"LOCKD_{name.upper()}": value for name, value in settings.items()}
        with environment(LOCKD_ENDPOINTS=f"127.0.0.1:1,{endpoint}", LOCKD_INSECURE="1", **named):
            lockd("list")


@contextlib.contextmanager
def environment(**variables: str) -> Iterator[None]:
    """Replaces lockd's variables with these, and hides the user's client.toml."""
    before = dict(os.environ)
    for name in before:
        if name.startswith("LOCKD_"):
            del os.environ[name]
    os.environ |= {"LOCKD_CONFIG": os.devnull, **variables}
    try:
        yield
    finally:
        os.environ.clear()
        os.environ |= before


def manage(folder: Path) -> None:
    secret = folder / "ci.token"
    lockd("token", "create", "ci", "--role", "lock", "--prefix", "ci/", "--out", str(secret))
    (made,) = asked("tokens", "token", "list")["tokens"]
    look(made, TOKEN)
    lockd("lock", "ci/x", "--token-file", str(secret))
    lockd("lock", "other", "--token-file", str(secret), ends_with=77)
    lockd("token", "revoke", str(made["id"]), "--yes")
    asked(STATUS, "status")
    lockd("quota", "set", "--prefix", "ci/", "--holds", "5", "--waiters", "2", "--runs", "9")
    lockd("quota", "set", "--identity", "ci", "--sessions", "1")
    by_prefix = {each["prefix"]: each for each in asked("quotas", "quota", "list")["quotas"]}
    look(by_prefix["ci/"], "prefix identity holds waiters sessions runs")
    assert by_prefix["ci/"]["holds"] == {"most": 5, "used": 1}
    assert by_prefix[""]["identity"] == "ci"
    lockd("quota", "remove", "--prefix", "ci/")
    lockd("quota", "remove", "--prefix", "ci/", ends_with=1)


def release(version: str) -> list[int]:
    return [int(number) for number in version.split(".")[:2]]


def operate(folder: Path) -> None:
    (last, *_) = asked("entries is_whole complete_since", "history", "x", "--since", "1h")["entries"]
    look(last, HISTORY)
    lockd("status", "--wait")
    (member,) = asked("members", "member", "list")["members"]
    look(member, "node_id part address connected priority slow_disk")
    lockd("member", "remove", "1", ends_with=1)
    lockd("transfer", "--to", "2", ends_with=65)
    look(json.loads(lockd("doctor", "--json")), "ok findings")
    saved = folder / "lockd.backup"
    asked(SAVED, "backup", str(saved))
    lockd("backup", str(folder / "another.backup"), "--allow-incomplete")
    lockd("grace")
    lockd("grace", "--end", "--yes")
    lockd("resolve", "--keep", "9", ends_with=69)
    (node,) = json.loads(lockd("status", "-o", "json"))
    if release(node["version"]) <= release(lockd("--version").split()[1]):  # It may not read newer backups.
        lockd("restore", "--check", str(saved))
        lockd("restore", str(saved), "--data-dir", str(folder / "new"), "--grace", "0")
    assert "lockd" in lockd("completion", "bash")


def misuse(folder: Path) -> None:
    """Checks the exit codes of mistakes."""
    lockd("lock", "--no-such-flag", ends_with=64)
    lockd("lock", "", ends_with=65)
    lockd("status", "--endpoint", "127.0.0.1:1", "--timeout", "0.3", ends_with=69)
    lockd("serve", "--cluster", str(folder / "none.yml"), ends_with=78)


def main(endpoint: str, cacert: str, token_file: str) -> None:
    known = environment(LOCKD_ENDPOINTS=endpoint, LOCKD_CACERT=cacert, LOCKD_TOKEN_FILE=token_file)
    with known, tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        assert lockd("--version").startswith("lockd ")
        take_and_release()
        run_a_command(folder)
        use_modes()
        run_once(folder)
        run_on_a_schedule()
        hold_a_job_back()
        renew()
        run_a_crontab(folder)
        break_locks()
        watch()
        make_certificates(folder)
        configure(folder, endpoint, cacert, token_file)
        manage(folder)
        operate(folder)
        misuse(folder)
    print(sys.modules["lockd"].__file__)  # noqa: T201  # This is the program's output.


if __name__ == "__main__":
    main(*sys.argv[1:])
