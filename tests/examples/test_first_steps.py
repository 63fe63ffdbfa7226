"""Follows the first sections of several guides, and compares their listings with examples/."""

import re
import runpy
import signal
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from lockd_client import LockdClient
from tests.scripts.readme_session import hand_over
from tests.support.examples import EXAMPLES, blocks
from tests.support.reader import Reader, commands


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


def test_leader_example_works_while_it_is_the_leader_and_resigns_on_sigterm(lockd_client: LockdClient) -> None:
    def report(_: str, token: int, **__: object) -> None:
        leader = lockd_client.leader("leader/scheduler")
        assert leader is not None
        assert leader.token == token
        signal.raise_signal(signal.SIGTERM)

    before = signal.signal(signal.SIGTERM, lambda *_: pytest.fail("the example does not handle SIGTERM"))
    try:
        with pytest.raises(SystemExit, match="143"):
            runpy.run_path(str(EXAMPLES / "python" / "leader.py"), {"print": report}, "__main__")
    finally:
        signal.signal(signal.SIGTERM, before)
    assert lockd_client.leader("leader/scheduler") is None


@pytest.mark.slow
def test_first_crontab_of_the_guide_passes_the_check(reader: Reader) -> None:
    (reader.home / "jobs.crontab").write_text(blocks("jobs/scheduled-jobs.md", "", "crontab")[0])
    _heading, job = reader.type("lockd cron --check jobs.crontab").splitlines()
    assert job.startswith("cron/backup ")
    assert "T04:00" in job


@pytest.mark.needs("grpcurl")
def test_grpcurl_calls_of_the_guide_print_what_it_shows(reader: Reader) -> None:
    if not reader.has("grpcurl") or not reader.has("jq"):
        pytest.skip("needs grpcurl and jq: make grpcurl")
    reader.type("lockd serve")
    session = "".join(blocks("clients/grpc.md", "", "console")[:2]).replace("\\\n", "")
    script = "\n".join(commands(session)).replace("sleep 3", "lockd wait export")  # A busy machine may need longer.
    shown = re.sub(r"(?m)^\$ .*\n", "", session)
    clock = re.compile(r'(?<="clock_ms": ")\d+')
    assert clock.sub("", reader.run(script)) == clock.sub("", shown)


@pytest.mark.long("follows a whole guide")
def test_first_event_and_first_handover_of_the_guides_each_dump_the_genes(reader: Reader) -> None:
    hand_over(reader)
