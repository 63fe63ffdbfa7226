"""Runs handovers of SQLite files step by step, without the job engine."""

from collections.abc import Callable
from pathlib import Path

from lockd.workflows.databases import Address
from lockd.workflows.handover import Settings, check
from lockd_client import LockdClient
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE
from tests.workflows.handover.small_run import SmallRun


class Killed(BaseException):
    """Simulates kill -9: none of the code that follows is run."""


class Site:
    """A folder of source databases, a staging folder, and the settings that use them."""

    def __init__(self, folder: Path, client: LockdClient) -> None:
        self.folder = folder
        self.client = client
        self.values: dict[str, str] = {"staging_uri": f"sqlite:///{folder}/staging/"}
        for name in ("staging", "web", "state"):
            (folder / name).mkdir()

    @property
    def settings(self) -> Settings:
        return Settings.of(self.values, self.folder / "state")

    def source(self, number_of_genes: int, name: str = CORE, **meta: str) -> Address:
        return samples.sqlite(self.folder / f"from-{number_of_genes}" / f"{name}.db", genes=number_of_genes, **meta)

    def target(self, name: str = CORE, place: str = "staging") -> Address:
        return Address.of(f"sqlite:///{self.folder}/{place}/{name}.db")

    def run(self, source: Address, job_id: str = "job-1", **fields: str) -> SmallRun:
        given = {"src_uri": source.uri, "contact": "ada@example.org", "comment": "new genes", **fields}
        return SmallRun(self.client, check(self.settings, given).spec, job_id)

    def work(self, run: SmallRun, on_step: Callable[[str], object] = lambda name: None) -> None:
        run.work(self.settings, on_step)

    def fail(self, run: SmallRun) -> None:
        run.roll_back(self.settings)

    def left(self) -> set[str]:
        return {path.name for path in (self.folder / "staging").iterdir()}
