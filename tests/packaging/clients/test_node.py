"""Tests what only the Node client has: `await using`, and the README's recipe for exiting."""

import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from lockd_client.proto import lockd_pb2
from tests.packaging.clients import programs
from tests.packaging.clients.nodes import NOWHERE, FakeNode
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.external

PRELUDE = """
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { LockdClient, LockdError, LockLost } from 'lockd-client'

async function using(held, work) {
  await using lock = held
  await work(lock)
}
"""

BLOCK = """
const client = new LockdClient({ endpoints: [process.argv[1]], timeout: 60 })
const lock = await client.lock('job', { ttl: Number(process.argv[2]) })
const signal = lock.lost
const loss = signal.aborted || once(signal, 'abort')
await using(lock, async () => { BODY }).then(
  () => console.log('no error'),
  (error) => console.log(error instanceof LockLost && error instanceof LockdError ? `caught ${error.name}` : error),
)
await client.close()
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a directory in which the client is installed."""
    folder = tmp_path_factory.mktemp("node")
    try:
        programs.node(folder, NOWHERE)
    except programs.Missing as missing:
        pytest.skip(f"{missing} is not installed")
    return folder


@pytest.fixture
def fake() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


def run(project: Path, code: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = ["node", "--input-type=module", "--eval", PRELUDE + code, *arguments]
    return subprocess.run(command, cwd=project, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S)


@pytest.mark.parametrize(
    ("step", "outcome"),
    [
        ("", "caught LockLost"),
        ("lock.check()", "caught SuppressedError"),
        ("await Promise.allSettled([1, 2].map(async () => lock.check()))", "caught LockLost"),
        ("if (!lock.held) return", "caught LockLost"),
        ("signal.throwIfAborted()", "caught SuppressedError"),
    ],
)
def test_await_using_reports_a_loss_however_the_block_ends(
    project: Path, fake: FakeNode, step: str, outcome: str
) -> None:
    fake.lease_remaining_ms = 3_600_000  # Only the renewal can reveal the loss.
    fake.after.append(lambda _: fake.lose(fake.holds["job"].token))
    done = run(project, BLOCK.replace("BODY", f"await loss; {step}"), fake.endpoint, "0.1")
    assert done.stdout.strip() == outcome


@pytest.mark.parametrize(
    ("body", "ttl", "outcome"),
    [("client.close()", "3600", "no error"), ("client.close(); await sleep(500)", "0.5", "caught LockLost")],
)
def test_await_using_fails_after_closing_the_client_only_if_the_block_outlasts_the_lease(
    project: Path, fake: FakeNode, body: str, ttl: str, outcome: str
) -> None:
    assert run(project, BLOCK.replace("BODY", body), fake.endpoint, ttl).stdout.strip() == outcome


@pytest.mark.parametrize("step", ["await standby", "await client.lock('another')"])
def test_program_can_close_its_client_and_exit_before_its_waits_fail(project: Path, fake: FakeNode, step: str) -> None:
    code = """
        const client = new LockdClient({ endpoints: [process.argv[1]], timeout: 60 })
        await client.lock('job')
        const standby = client.lock('job')
        await client.lock('later') // The standby's request has been sent by now.
        client.close().then(() => process.exit(0))
    """

    def end_wait_when_cancelled(_context: object) -> None:
        if fake.calls(lockd_pb2.CancelRequest):
            fake.time_out()

    fake.before.extend([end_wait_when_cancelled] * 4)
    assert run(project, code + step, fake.endpoint).returncode == 0


def exit_recipe(options: str, work: str) -> str:
    """Returns a program that follows the README's recipe for exiting."""
    before, after = programs.code_blocks("node")[1].split("// All the work goes here, including every `await using`.")
    return f"const client = new LockdClient({{ endpoints: [process.argv[1]], {options} }})\n{before}{work}{after}"


def test_readme_recipe_lets_a_program_exit_during_a_tls_handshake(project: Path) -> None:
    code = exit_recipe("tls: {}, timeout: 0.2", "await client.lock('job').catch(() => (process.exitCode = 3))")
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        assert run(project, code, f"127.0.0.1:{frozen.getsockname()[1]}").returncode == 3


def test_readme_recipe_releases_the_lock_before_the_program_exits(project: Path, fake: FakeNode) -> None:
    work = "await using lock = await client.lock('job')"
    assert run(project, exit_recipe("timeout: 60", work), fake.endpoint).returncode == 0
    assert not fake.holds
