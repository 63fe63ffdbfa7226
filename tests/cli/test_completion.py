"""Tests the candidates that shell completion offers, and that the shells find the installed script."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from lockd.cli import main
from lockd.cli.completion.shells import SCRIPTS
from lockd_client.proto import lockd_pb2
from tests.cli.command import FOLDERS, NOWHERE, run
from tests.cli.completing import answered
from tests.cli.shell import python_with_lockd
from tests.cli.stacks import MAIN
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S

URI = "mysql://u@host:3306/db"


@pytest.fixture
def held(node: FakeNode) -> FakeNode:
    node.peers = [lockd_pb2.Peer(node_id=2, address="127.0.0.1:2", connected=True)]
    for token, (name, owner) in enumerate({"a b": "ann@web1:7", URI: "bob", "plain": "ann@web2:8"}.items(), 1):
        node.holds[name] = lockd_pb2.Holder(name=name, token=token, owner=owner)
    return node


@pytest.mark.parametrize(
    ("words", "found"),
    [
        (("info", ""), ["a b", URI, "plain"]),
        (("run", "pl"), ["plain"]),
        (("list", "mysql:"), [URI]),
        (("unlock", "plain", "--token", ""), ["3"]),
        (("break", "plain", "--token="), ["--token=3"]),
        (("list", "--owner", "ann"), ["ann@web1", "ann@web2"]),
        (("list", "--mode", ""), ["exclusive", "shared", "slots", "tree"]),
        (("list", "--waiters", "pl"), ["plain"]),
        (("status", "--cacert", ""), ["\x01file"]),
        (("token", "create", "x", "--role", "a"), ["admin"]),
        (("help", "unl"), ["unlock"]),
    ],
)
def test_shell_completion_offers_the_words_that_match_the_input(
    held: FakeNode, words: tuple[str, ...], found: list[str]
) -> None:
    assert answered(held, *words) == found


def test_endpoint_option_completes_to_node_addresses(held: FakeNode) -> None:
    assert answered(held, "list", "--endpoint", "") == [held.endpoint, "127.0.0.1:2"]


def test_completion_without_a_node_offers_commands_but_no_lock_names() -> None:
    assert answered(NOWHERE, "info", "") == []
    assert answered(NOWHERE, "") == list(main.commands)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "words", "replies"),
    [
        ("lockd info pl", ["lockd", "info", "pl"], ["plain"]),
        ("lockd info ", ["lockd", "info", ""], ["a\\ b", URI, "plain"]),
        ("lockd info 'a", ["lockd", "info", "'a"], ["a b"]),
        ("lockd info mysql:", ["lockd", "info", "mysql", ":"], [URI.removeprefix("mysql:")]),
        ("lockd info mysql://u@", ["lockd", "info", "mysql", ":", "//u@"], [URI.removeprefix("mysql:")]),
        ("lockd unlock plain --token=", ["lockd", "unlock", "plain", "--token", "="], ["3"]),
        ("lockd run plain -- ec", ["lockd", "run", "plain", "--", "ec"], [""]),
    ],
)
def test_bash_completion_script_completes_lock_names_and_fencing_tokens(
    held: FakeNode, tmp_path: Path, line: str, words: list[str], replies: list[str]
) -> None:
    assert bash_replies(held, tmp_path, line, words) == replies


@pytest.mark.slow
@pytest.mark.parametrize(
    ("word", "replies"),
    [
        ('"dump/', [r"dump/\$(ran)", r"dump/'\`ran\`", "dump/a b"]),
        ("'dump/", ["dump/$(ran)", r"dump/'\''`ran`", "dump/a b"]),
        ("dump/'", ["$(ran)", "a b"]),
        ('dump/"', [r"\$(ran)", r"'\`ran\`", "a b"]),
        ('"dump"/', [r"dump/\$\(ran\)", r"dump/\'\`ran\`", r"dump/a\ b"]),
        ("dump/", [r"dump/\$\(ran\)", r"dump/\'\`ran\`", r"dump/a\ b"]),
    ],
)
def test_bash_completion_inserts_nothing_that_the_shell_would_run(node: FakeNode, tmp_path: Path, word, replies):
    for token, name in enumerate(("dump/$(ran)", "dump/'`ran`", "dump/a b"), 1):
        node.holds[name] = lockd_pb2.Holder(name=name, token=token)
    assert bash_replies(node, tmp_path, f"lockd info {word}", ["lockd", "info", word]) == replies


def bash_replies(node: FakeNode, tmp_path: Path, line: str, words: list[str]) -> list[str]:
    """Returns what the completion script offers for a line, which bash has split into these words."""
    lockd = tmp_path / "lockd"
    env = {**os.environ, "PYTHONPATH": FOLDERS, "LOCKD_ENDPOINTS": node.endpoint}
    patient = f"from lockd.cli.completion import candidates; candidates.TIMEOUT_S = {TIMEOUT_S}; {MAIN}"
    lockd.write_text(f"#!/bin/sh\nexec {python_with_lockd(env)} -c '{patient}'\n")
    lockd.chmod(0o755)
    asked = """
        eval "$1"; COMP_LINE=$2 COMP_POINT=${#2} COMP_CWORD=$(($# - 4)) command=$3; shift 3; COMP_WORDS=("$@")
        _lockd "$command"; printf '%s\n' "${COMPREPLY[@]}"
    """
    arguments = ["bash", "--norc", "-c", asked, "bash", SCRIPTS["bash"], line, str(lockd), *words]
    done = subprocess.run(arguments, env=env, capture_output=True, text=True, check=True)
    return done.stdout.split("\n")[:-1]


@pytest.mark.parametrize(
    ("shell", "place"),
    [
        ("bash", ".local/share/bash-completion/completions/lockd"),
        ("zsh", ".local/share/lockd/completion.zsh"),
        ("fish", ".config/fish/completions/lockd.fish"),
    ],
)
@pytest.mark.external
def test_completion_install_is_idempotent(tmp_path: Path, shell: str, place: str) -> None:
    rc = tmp_path / ".zshrc"
    rc.write_text("alias l=lockd")
    env = {"HOME": str(tmp_path), "SHELL": f"/bin/{shell}", "XDG_DATA_HOME": "", "XDG_CONFIG_HOME": "", "ZDOTDIR": ""}
    for _ in range(2):
        assert run(None, "completion", "--install", env=env).exit_code == 0
    assert (tmp_path / place).read_text() == SCRIPTS[shell] == run(None, "completion", shell).stdout
    lines = [f"source {tmp_path}/{place}"] if shell == "zsh" else []
    assert rc.read_text().splitlines() == ["alias l=lockd", *lines]
    if program := shutil.which(shell):
        subprocess.run([program, "-n", str(tmp_path / place)], check=True)


def test_unknown_shell_is_a_usage_error() -> None:
    refused = run(None, "completion", env={"SHELL": "/bin/tcsh"})
    assert (refused.exit_code, refused.stderr.splitlines()[0]) == (64, "lockd: specify a shell: bash, zsh, fish")
