"""Follows README.md with an installed lockd, in an empty folder.

It takes the page's first locks, with one node in place of `make run`. It also runs the commands in the first section of
docs/locks/inspecting.md and the interpreter session in docs/clients/migrating.md. Then it restarts the node, which must
still have its locks. With --workflows, it follows the first event and the first handover of the workflow guides
instead, which need the `workflows` extra.

    python3 -m tests.scripts.readme_session ENVIRONMENT [--workflows]

ENVIRONMENT is a folder with bin/lockd and bin/python. The servers listen on the usual ports, which must be free. This
program itself needs no package.
"""

import argparse
import re
import shlex
import shutil
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.support.eventually import eventually
from tests.support.examples import EXAMPLES, blocks, section
from tests.support.reader import Reader

README = "../README.md"
FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^(?:\$ )?(lockd (?!serve).*?)(?: +#.*)?$", re.MULTILINE)
GENES = "BRCA2\nCFTR\nTP53\n"
HELD = "nightly-report"  # The commands of docs/locks/inspecting.md ask about this lock.

PYTHON = """
import doctest, sys
session = sys.argv[1]
test = doctest.DocTestParser().get_doctest(session, {}, "clients/migrating.md", "clients/migrating.md", 0)
failed, tried = doctest.DocTestRunner().run(test, clear_globs=False)
assert tried and not failed
test.globs["lockd_client"].close()
"""


def start_node(reader: Reader) -> None:
    reader.type("lockd serve")


def take_locks(reader: Reader) -> None:
    """Takes the README's locks from Python, from the command line, and with grpcurl if that is installed."""
    (python,) = blocks(README, "The core", "python")
    _serve, contenders, grpcurl = blocks(README, "The core", "sh")
    turns, _response = blocks(README, "The core", "text")
    assert "['report']" in reader.run(shlex.join(["python", "-c", python]))
    assert reader.type(contenders) == turns
    if reader.has("grpcurl"):
        assert '"acquired": true' in reader.type(grpcurl)
    else:
        sys.stdout.write("Skipping the example that needs grpcurl, which `make grpcurl` installs.\n")


def hand_over(reader: Reader) -> None:
    """Starts a node and both services, and checks that the guides' event and handover each dump the genes."""
    for pattern in ("*.py", "*.json", "*.yml"):
        for file in (EXAMPLES / "workflows").glob(pattern):
            shutil.copy(file, reader.home)
    settings, dump = reader.home / "handover.yml", reader.home / "homo_sapiens.txt"
    settings.write_text(reader.with_ports(settings.read_text()))
    reader.follow(blocks("workflows/services.md", "Starting the services", "sh")[0])

    assert reader.follow(blocks("workflows/events.md", "Submit an event", "console")[0]) == GENES
    dump.write_text("")
    output = reader.follow(blocks("workflows/handover.md", "Submit a database", "console")[0])
    assert "Datachecks passed" in output
    assert "got the new content; 1 event sent" in output
    eventually(lambda: dump.read_text() == GENES)


def inspect_locks(reader: Reader) -> None:
    first = section("locks/inspecting.md").split("\n## ")[1]
    shown = [command for _, text in FENCED.findall(first) for command in COMMAND.findall(text)]
    for command in dict.fromkeys([f"lockd run {HELD} -- sleep 60", *shown]):
        reader.type(command)


def run_python(reader: Reader) -> None:
    (session,) = [text for _, text in FENCED.findall(section("clients/migrating.md")) if text.startswith(">>> ")]
    reader.run(shlex.join(["python", "-c", PYTHON, session]))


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
    steps = [hand_over] if arguments.workflows else [start_node, take_locks, inspect_locks, run_python, restart_node]
    with (
        tempfile.TemporaryDirectory(prefix="lockd-reader-") as home,
        closing(Reader(arguments.environment.resolve() / "bin", Path(home))) as reader,
    ):
        for step in steps:
            step(reader)


if __name__ == "__main__":
    main()
