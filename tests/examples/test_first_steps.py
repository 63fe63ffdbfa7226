"""Follows the first sections of the workflow guides, and compares their listings with examples/."""

import runpy
import shutil
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from lockd_client import LockdClient
from tests.support.eventually import eventually
from tests.support.examples import EXAMPLES, blocks
from tests.support.reader import Reader

GENES = "BRCA2\nCFTR\nTP53\n"


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with closing(Reader(Path(sys.executable).parent, tmp_path)) as reader:
        reader.use_free_ports()
        yield reader


@pytest.mark.parametrize(
    ("file", "page", "language"),
    [
        ("workflows/handover.yml", "workflows/handover.md", "yaml"),
        ("workflows/datachecks.yml", "workflows/handover.md", "yaml"),
        ("workflows/event_lookup.json", "workflows/events.md", "json"),
        ("workflows/process_lookup.json", "workflows/events.md", "json"),
    ],
)
def test_page_prints_the_example_as_it_is_after_its_opening_comment(file: str, page: str, language: str) -> None:
    assert (EXAMPLES / file).read_text().split("\n\n", 1)[-1] in blocks(page, "", language)


def test_leader_example_works_while_it_is_the_leader(lockd_client: LockdClient) -> None:
    def report(_: str, token: int, **__: object) -> None:
        leader = lockd_client.leader("leader/scheduler")
        assert leader is not None
        assert leader.token == token
        raise SystemExit

    with pytest.raises(SystemExit):
        runpy.run_path(str(EXAMPLES / "python" / "leader.py"), {"print": report}, "__main__")


@pytest.mark.slow
def test_first_event_and_first_handover_of_the_guides_each_dump_the_genes(reader: Reader) -> None:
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
    assert "has the new content; 1 event sent" in output
    eventually(lambda: dump.read_text() == GENES)
