"""Follows README.md with an installed lockd, in an empty folder.

It starts the page's node, and runs its commands and its Python. It also runs the commands in the first section of
docs/inspecting.md and the interpreter session in docs/migrating.md. Then it restarts the node, which must still have
its locks. With --workflows, it follows the page's handover instead, which needs the `workflows` extra.

    python3 -m tests.scripts.readme_session ENVIRONMENT [--workflows]

ENVIRONMENT is a folder with bin/lockd and bin/python. The servers listen on the usual ports, which must be free. This
program itself needs no package.
"""

import argparse
import re
import shlex
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.support.eventually import eventually
from tests.support.examples import blocks, section
from tests.support.reader import Reader, commands

README = "../README.md"
FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^(?:\$ )?(lockd (?!serve).*?)(?: +#.*)?$", re.MULTILINE)
HELD = "nightly-report"  # The commands of docs/inspecting.md ask about this lock.

PYTHON = """
import doctest, sys
session, code = sys.argv[1:]
test = doctest.DocTestParser().get_doctest(session, {}, "migrating.md", "migrating.md", 0)
failed, tried = doctest.DocTestRunner().run(test, clear_globs=False)
assert tried and not failed
tokens = []
exec(code, {"print": lambda _, token: tokens.append(token)})
assert len(tokens) == 1 and tokens[0] > 0
test.globs["lockd_client"].close()
"""


def start_node(reader: Reader) -> None:
    reader.follow(blocks(README, "Run a node and call it over gRPC", "sh")[0])


def take_locks(reader: Reader) -> None:
    """Takes the README's locks from the command line, and with grpcurl if that is installed."""
    for command in commands(blocks(README, "Run a node and call it over gRPC", "sh")[1]):
        if not command.startswith("grpcurl"):
            reader.type(command)
        elif reader.has("grpcurl"):
            assert '"acquired": true' in reader.type(command)
        else:
            sys.stdout.write("Skipping grpcurl, which `make grpcurl` installs.\n")


def hand_over(reader: Reader) -> None:
    services, handover = blocks(README, "Hand over a database and react to events", "sh")
    reader.follow(services)
    assert "greet" in reader.follow(handover)
    assert (reader.home / "staging" / "homo_sapiens_core_100_38.db").exists()
    eventually(lambda: "greet has succeeded" in reader.type("lockd event list"))


def inspect_locks(reader: Reader) -> None:
    first = section("inspecting.md").split("\n## ")[1]
    shown = [command for _, text in FENCED.findall(first) for command in COMMAND.findall(text)]
    for command in dict.fromkeys([f"lockd run {HELD} -- sleep 60", *shown]):
        reader.type(command)


def run_python(reader: Reader) -> None:
    (session,) = [text for _, text in FENCED.findall(section("migrating.md")) if text.startswith(">>> ")]
    (program,) = blocks(README, "", "python")
    reader.run(shlex.join(["python", "-c", PYTHON, session, program]))


def restart_node(reader: Reader) -> None:
    token = reader.type("lockd lock kept --ttl 0")
    reader.close()
    start_node(reader)
    reader.type(f"lockd unlock kept --token {token}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("environment", type=Path)
    parser.add_argument("--workflows", action="store_true")
    arguments = parser.parse_args()
    steps = [hand_over] if arguments.workflows else [take_locks, inspect_locks, run_python, restart_node]
    with (
        tempfile.TemporaryDirectory(prefix="lockd-reader-") as home,
        closing(Reader(arguments.environment.resolve() / "bin", Path(home))) as reader,
    ):
        for step in (start_node, *steps):
            step(reader)


if __name__ == "__main__":
    main()
