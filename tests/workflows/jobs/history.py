"""Fills a job database with the finished jobs of an event service, far faster than running them would."""

from collections.abc import Callable

from sqlalchemy import insert

from lockd.workflows.jobs import Database, State, tables

PROCESSES = ("dump", "index")
BATCH = 1000


def add_finished_jobs(database: Database, count: int, has_failed: Callable[[int], bool], output: str = "") -> None:
    """Adds jobs with the numbers 1 to `count`. Those with even numbers run `dump`, and the others `index`."""
    for start in range(1, count + 1, BATCH):
        jobs = []
        labels = []
        for number in range(start, min(start + BATCH, count + 1)):
            own = {"process": PROCESSES[number % 2], "genome": f"genome_{number % 499}", "job": str(number)}
            event = {"type": "changed", "genome": own["genome"]}
            jobs.append(
                {
                    "number": number,
                    "kind": "event",
                    "id": f"{number}:{own['process']}",
                    "spec": {"event": event, "process": own["process"], "job": own["job"], "hive": None},
                    "labels": own,
                    "state": State.FAILED if has_failed(number) else State.SUCCEEDED,
                    "done": [],
                    "waits_for": [],
                    "memory": {"output": {"stdout": output}},
                    "created_ms": number,
                    "changed_ms": number,
                    "ended_ms": number,
                }
            )
            labels += [{"name": name, "value": value, "job": number} for name, value in own.items()]
        with database.writing() as connection:
            connection.execute(insert(tables.jobs), jobs)
            connection.execute(insert(tables.labels), labels)
