"""Runs handovers with the real job engine, and pauses them where a test wants to look."""

import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address
from lockd.workflows.handover import Settings, build_workflow, check
from lockd.workflows.jobs import Database, Job, Jobs, WorkerPool
from lockd.workflows.settings import CommonSettings
from lockd_client import LockdClient
from tests.support.eventually import TIMEOUT_S, eventually
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE


class Service:
    """A job store with the workers that run its handovers."""

    def __init__(self, folder: Path, client: LockdClient, outage_max: float = 0, **settings: str) -> None:
        self.folder = folder
        self.client = client
        (folder / "staging").mkdir(exist_ok=True)
        self.target = Address.of(f"sqlite:///{folder}/staging/{CORE}.db")
        self.settings = Settings.of({"staging_uri": f"sqlite:///{folder}/staging/", **settings}, folder)
        self.jobs = Jobs(Database(f"sqlite:///{folder}/jobs.db"))
        common = CommonSettings(jobs_uri="", outage_max=outage_max)
        self.workers = WorkerPool(
            self.jobs, build_workflow(self.settings), common, prepare_report=lambda _job, report: report
        )

    def submit(self, source: Address, token: str, target: Address | None = None, **fields: object) -> None:
        given = fields | {"src_uri": source.uri, "contact": "ada@example.org", "comment": "new", "token": token}
        if target:
            given["tgt_uri"] = target.uri
        self.jobs.submit("handover", check(self.settings, given))

    def source(self, number_of_genes: int) -> Address:
        return samples.sqlite(self.folder / f"from-{number_of_genes}" / f"{CORE}.db", genes=number_of_genes)

    def ended(self, token: str) -> Job:
        eventually(lambda: self.job(token).state.is_final, every_s=0.1)
        return self.job(token)

    def job(self, token: str) -> Job:
        return self.jobs.get("handover", token)

    def messages(self, token: str) -> list[str]:
        return [report.message for report in self.jobs.reports("handover", token)]


class Gate:
    """Pauses runs when they reach a given function of `databases`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
        self.came: list[tuple[object, ...]] = []
        self.opens = threading.Event()
        act: Callable[..., object] = getattr(databases, name)

        def wait(*arguments: object, **keywords: object) -> object:
            self.came.append(arguments)
            assert self.opens.wait(TIMEOUT_S)
            return act(*arguments, **keywords)

        monkeypatch.setattr(databases, name, wait)
