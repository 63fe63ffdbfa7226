"""Tests that commands fail with the right exit code and message, and never with a traceback."""

import os
import subprocess
import sys

import grpc
import pytest

import lockd
from lockd.cli import exits
from tests.cli.command import FOLDERS, NOWHERE, Process, Started, run
from tests.cli.stacks import MAIN
from tests.client.fake_node import Fail, FakeNode


@pytest.mark.parametrize(
    ("step", "code", "text"),
    [
        (Fail(grpc.StatusCode.INVALID_ARGUMENT, "INVALID_ARGUMENT", "ttl_ms is 5; it takes 2000"), 65, "it takes 2000"),
        (Fail(grpc.StatusCode.RESOURCE_EXHAUSTED, "LIMIT_REACHED"), 69, "a limit was reached"),
        (Fail(grpc.StatusCode.PERMISSION_DENIED), 77, "permission denied"),
        (Fail(grpc.StatusCode.UNAUTHENTICATED), 77, "not authenticated"),
        (Fail(grpc.StatusCode.INTERNAL, "INTERNAL"), 75, "the outcome is unknown"),
        (Fail(grpc.StatusCode.UNIMPLEMENTED, "", "x\x1by"), 70, "x\\x1by"),
    ],
)
def test_cli_maps_grpc_errors_to_exit_codes_and_messages(node: FakeNode, step: Fail, code: int, text: str) -> None:
    node.before.append(step)
    result = run(node, "unlock", "a", "--token", "1", "--now")
    assert (result.exit_code, result.stdout) == (code, "")
    assert text in result.stderr
    assert result.stderr.startswith("lockd: ")


@pytest.mark.slow
def test_unknown_outcome_exits_75(node: FakeNode) -> None:
    node.after.extend([Fail(grpc.StatusCode.UNKNOWN, "OUTCOME_UNKNOWN")] * 1000)
    assert run(node, "lock", "a", "--timeout", "2").exit_code == 75


@pytest.mark.parametrize(
    "arguments",
    [
        ("lock", "a"),
        ("lock", "a", "--wait", "forever"),
        ("unlock", "a"),
        ("unlock", "a", "--token", "1"),
        ("list",),
        ("info", "a"),
        ("watch",),
        ("break", "a", "--token", "1", "--reason", "x", "--yes"),
    ],
)
@pytest.mark.slow_but_first
def test_unreachable_node_exits_69(arguments: tuple[str, ...]) -> None:
    result = run(None, *arguments, "--timeout", "0.3")
    assert (result.exit_code, result.stdout) == (69, "")
    assert NOWHERE in result.stderr


@pytest.mark.slow
def test_wait_exits_69_if_no_node_is_reachable() -> None:
    result = run(None, "wait", "a", "--timeout", "0.1")
    assert (result.exit_code, result.stdout) == (69, "")


@pytest.mark.parametrize(
    "arguments",
    [
        ("lock",),
        ("nothing",),
        ("lock", "a", "--ttl", "soon"),
        ("lock", "a", "--wait", "soon"),
        ("lock", "a", "--no-wait", "--wait", "5"),
        ("lock", "a", "--timeout", "0"),
        ("unlock", "a", "--token", "0"),
        ("unlock", "a", "--token", str(2**53)),
        ("list", "-o", "xml"),
        ("list", "--mode", "odd"),
        ("info",),
        ("info", "a", "b"),
        ("wait", "a", "--timeout", "soon"),
        ("serve", "--id", "one"),
    ],
)
def test_usage_error_exits_64(arguments: tuple[str, ...]) -> None:
    assert run(None, *arguments).exit_code == 64


@pytest.mark.parametrize(
    "arguments",
    [
        ("lock", "a", "--ttl", "nan"),
        ("lock", "a", "--ttl", "-1"),
        ("lock", "a", "--wait", "-2"),
        ("lock", "a", "--wait", "inf"),
        ("lock", "a", "--lock-delay", "-0.1"),
        ("lock", "a", "--endpoint", "host:port"),
        ("status", "--endpoint", "host:0"),
    ],
)
def test_value_out_of_range_exits_65(node: FakeNode, arguments: tuple[str, ...]) -> None:
    assert run(node, *arguments).exit_code == 65


@pytest.mark.parametrize(
    "arguments",
    [
        ("lock", "a", "\udcff"),
        ("unlock", "\udcff"),
        ("info", "\udcff"),
        ("wait", "\udcff"),
        ("break", "\udcff", "--token", "1", "--reason", "x"),
        ("list", "\udcff"),
        ("list", "--owner", "\udcff"),
        ("watch", "\udcff"),
        ("lock", "a", "--reason", "\udcff"),
        ("lock", "a", "--owner", "\udcff"),
    ],
)
def test_non_utf8_argument_exits_65(node: FakeNode, arguments: tuple[str, ...]) -> None:
    """Python decodes invalid UTF-8 in arguments as surrogates."""
    refused = run(node, *arguments)
    assert (refused.exit_code, refused.stdout) == (65, "")
    assert "is not valid UTF-8: \\udcff" in refused.stderr
    assert not node.seen


def test_version_is_printed_and_help_lists_the_exit_codes() -> None:
    assert run(None, "--version").output.split()[:2] == ["lockd", lockd.__version__]
    assert run(None, "--help").exit_code == 0
    text = run(None, "--help").output
    for code, meaning in exits.MEANINGS.items():
        assert f"{code:>5}  {meaning}\n" in text


@pytest.mark.slow
def test_broken_pipe_exits_74_silently(node: FakeNode) -> None:
    run(node, "lock", "a")
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb") as pipe, Process(node, "list", stdout=pipe) as process:
        assert process.end() == (74, "", "")


@pytest.mark.linux
@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code", "how"),
    [
        (("nothing",), 64, "2>/dev/full"),
        (("nothing",), 64, "2>&-"),
        (("lock", "a", "--ttl", "-1"), 65, "2>&-"),
        (("unlock", "a", "--token", "1"), 69, "2>/dev/full"),
        (("unlock", "a", "--token", "1"), 69, ">&- 2>&-"),
    ],
)
def test_exit_code_is_kept_if_stderr_is_unusable(
    node: FakeNode, arguments: tuple[str, ...], code: int, how: str
) -> None:
    """An error must not go to stdout when stderr is unusable."""
    command = ("sh", "-c", f'exec "$@" {how}', "sh", sys.executable, "-c", MAIN, *arguments, "--timeout", "0.2")
    with Started(node, *command, env={"LOCKD_ENDPOINTS": NOWHERE, "PATH": os.environ["PATH"]}) as process:
        assert process.end() == (code, "", "")


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("arguments", [("--version",), ("--help",), ("lock", "--help"), ("list",)])
def test_unwritable_stdout_exits_74(node: FakeNode, arguments: tuple[str, ...]) -> None:
    run(node, "lock", "a")
    with open("/dev/full", "wb") as full, Process(node, *arguments, stdout=full) as process:
        assert process.end() == (74, "", "lockd: [Errno 28] No space left on device\n")


@pytest.mark.slow
def test_characters_outside_the_output_encoding_are_escaped(node: FakeNode) -> None:
    run(node, "lock", "café/東京", "--owner", "ann")
    code = "import sys; sys.stdout.reconfigure(encoding='latin-1'); from lockd.cli import main; main()"
    program = [sys.executable, "-c", code, "list", "--endpoint", node.endpoint]
    done = subprocess.run(program, env={"PYTHONPATH": FOLDERS}, capture_output=True, check=True)
    assert b"caf\xe9/\\u6771\\u4eac" in done.stdout


@pytest.mark.slow
def test_importing_the_cli_does_not_import_server_dependencies() -> None:
    code = "import sys, lockd.cli; print(*sorted({n.partition('.')[0] for n in sys.modules}))"
    out = subprocess.run(
        [sys.executable, "-c", code], env={"PYTHONPATH": FOLDERS}, capture_output=True, text=True, check=True
    ).stdout
    assert not {"grpc", "plyvel", "plyvel_next", "pysyncobj", "structlog", "yaml", "google"} & set(out.split())
