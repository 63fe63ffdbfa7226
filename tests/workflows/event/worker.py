"""A fake eHive worker that updates a pipeline's rows like a real one. Tests use it, and it can be run by hand:

    python -m tests.workflows.event.worker sqlite:////tmp/hive.sqlite

The event's fields control it. `parts` is the number of parallel jobs that a funnel waits for, `fails` is the number of
the part whose child job fails, and `seconds` is the duration of each job.
"""

import json
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Connection, text

from lockd.workflows.databases import Address
from lockd.workflows.event.ehive import perl
from tests.workflows.event.hives import ANALYSES, sync, writing

LOOK_S = 0.2
NEXT_JOB = """
SELECT job.* FROM job JOIN analysis_stats USING (analysis_id)
WHERE job.status = 'READY' AND analysis_stats.status != 'BLOCKED' ORDER BY job_id LIMIT 1
"""


@contextmanager
def working(address: Address) -> Iterator[list[int]]:
    """Runs a worker in a thread, and yields the ids of the jobs that it has started, in order."""
    began: list[int] = []
    stops = threading.Event()

    def hear(line: str) -> None:
        if " runs: " in line:
            began.append(int(line.split()[1]))

    thread = threading.Thread(target=work, args=(address, stops, hear))
    thread.start()
    try:
        yield began
    finally:
        stops.set()
        thread.join(60)


def work(address: Address, stops: threading.Event, tell: Callable[[str], object] = lambda _: None) -> None:
    """Runs ready jobs until `stops` is set, and passes a line about each one to `tell`."""
    while not stops.is_set():
        with writing(address) as connection:
            sync(connection)
        with writing(address) as connection:
            job = _say(connection, NEXT_JOB, {}).first()
            if job:
                _set(connection, job.job_id, "RUN")
                input = _input(connection, job.input_id)
        if not job:
            stops.wait(LOOK_S)
            continue
        tell(f"job {job.job_id} runs: {input}")
        stops.wait(input.get("event", input).get("seconds", 0))
        with writing(address) as connection:
            status = _do(connection, job, input)
        if status == "DONE":  # eHive releases the funnel in a transaction of its own.
            with writing(address) as connection:
                _count(connection, job.controlled_semaphore_id, -1)
        tell(f"job {job.job_id} is {status}")


def _do(connection: Connection, job: Any, input: Mapping[str, Any]) -> str:
    """Runs one job and returns its final status."""
    event = input.get("event", {})
    if input.get("fails") == "now":
        message = {"id": job.job_id, "text": f"cannot open part {input['part']}: No space left on device"}
        _say(
            connection,
            "INSERT INTO log_message (job_id, msg, message_class) VALUES (:id, :text, 'WORKER_ERROR')",
            message,
        )
        _say(connection, "UPDATE job SET retry_count = retry_count + 1 WHERE job_id = :id", {"id": job.job_id})
        return _set(connection, job.job_id, "FAILED")
    if input.get("fails"):
        _add(connection, job, {**input, "fails": "now"}, controls=job.controlled_semaphore_id)
        _count(connection, job.controlled_semaphore_id, 1)
    if parts := event.get("parts"):
        funnel = _add(connection, job, {"merges": job.job_id}, status="SEMAPHORED")
        values = {"parts": parts, "funnel": funnel}
        insert = "INSERT INTO semaphore (local_jobs_counter, dependent_job_id) VALUES (:parts, :funnel)"
        semaphore = _say(connection, insert, values).lastrowid
        for part in range(1, parts + 1):
            input = {
                "part": part,
                "of": job.job_id,
                "fails": int(part == event.get("fails")),
                "seconds": event.get("seconds", 0),
            }
            _add(connection, job, input, controls=semaphore)
    else:
        of = input.get("merges", job.job_id if event else None)
        if of:
            values = {"id": of, "output": json.dumps({"done_by": job.job_id})}
            _say(connection, "INSERT INTO result (job_id, output) VALUES (:id, :output)", values)
    return _set(connection, job.job_id, "DONE")


def _add(
    connection: Connection, job: Any, input: Mapping[str, Any], status: str = "READY", controls: Any = None
) -> int:
    """Creates a child of this job and returns its id."""
    values = {
        "by": job.job_id,
        "analysis": ANALYSES.index("merge" if status == "SEMAPHORED" else "part") + 1,
        "input": perl.write(input),
        "status": status,
        "controls": controls,
    }
    insert = (
        "INSERT INTO job (prev_job_id, analysis_id, input_id, status, controlled_semaphore_id)"
        " VALUES (:by, :analysis, :input, :status, :controls)"
    )
    return int(_say(connection, insert, values).lastrowid)


def _count(connection: Connection, semaphore: int | None, change: int) -> None:
    """Changes a semaphore's counter, and makes its funnel ready when the counter reaches zero."""
    if semaphore is None:
        return
    values = {"id": semaphore, "change": change}
    _say(
        connection,
        "UPDATE semaphore SET local_jobs_counter = local_jobs_counter + :change WHERE semaphore_id = :id",
        values,
    )
    row = _say(connection, "SELECT * FROM semaphore WHERE semaphore_id = :id", values).one()
    if row.local_jobs_counter + row.remote_jobs_counter == 0:
        _set(connection, row.dependent_job_id, "READY")


def _set(connection: Connection, id: int, status: str) -> str:
    ended = ", when_completed = CURRENT_TIMESTAMP" if status == "DONE" else ""
    _say(connection, f"UPDATE job SET status = :status{ended} WHERE job_id = :id", {"status": status, "id": id})
    return status


def _input(connection: Connection, stored: str) -> Any:
    if stored.startswith("_extended_data_id "):
        id = {"id": stored.split()[1]}
        stored = _say(connection, "SELECT data FROM analysis_data WHERE analysis_data_id = :id", id).scalar_one()
    return perl.read(stored)


def _say(connection: Connection, statement: str, values: Mapping[str, Any]) -> Any:
    return connection.execute(text(statement), values)


if __name__ == "__main__":
    work(Address.of(sys.argv[1]), threading.Event(), lambda line: print(line, flush=True))  # noqa: T201
