"""Defines batch programs whose loops can keep other threads from getting the GIL.

Each program prepares its work, and calls `run` with a function that does a step of it. This module runs in
an environment of its own, with pandas and the other libraries, so it imports nothing from the tests.
"""

import asyncio
import csv
import datetime
import decimal
import gzip
import importlib
import json
import logging
import os
import pickle
import socket
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

Run = Callable[[Callable[[], object]], None]

STEP_MS = 5


def compute(rounds: int) -> int:
    return sum(number * number for number in range(rounds))


def rounds_for(item_ms: float) -> int:
    """Returns the argument with which `compute()` takes about this long."""
    seconds = []
    for _ in range(5):
        began = time.thread_time()
        compute(100_000)
        seconds.append(time.thread_time() - began)
    return max(1, round(100 * item_ms / min(seconds)))


def exists(item_ms: float, run: Run) -> None:
    """Makes the shortest of system calls after each item. This is the worst case."""
    rounds = rounds_for(item_ms)

    def step() -> None:
        for _ in range(max(1, round(STEP_MS / item_ms))):
            os.path.exists("done")  # pathlib would add to the time of the smallest items.
            compute(rounds)

    run(step)


def csv_rows(run: Run) -> None:
    Path("orders.csv").write_text("".join(f"{n},2024-01-{n % 28 + 1:02} 12:00:00,{n}.50\n" for n in range(1000)))

    def step() -> None:
        with Path("orders.csv").open() as file:
            for _, day, amount in csv.reader(file):
                datetime.datetime.strptime(day, "%Y-%m-%d %H:%M:%S")  # noqa: DTZ007  # The result is not used.
                decimal.Decimal(amount)

    run(step)


def logging_to_a_file(run: Run) -> None:
    logging.basicConfig(filename="job.log", level=logging.INFO)
    rounds = rounds_for(1.6)
    run(lambda: logging.getLogger("job").info("the result is %d", compute(rounds)))


def json_files(run: Run) -> None:
    Path("item.json").write_text(json.dumps([{"id": number, "tags": ["a", "b"]} for number in range(300)]))
    run(lambda: json.dumps(json.loads(Path("item.json").read_text()), indent=1))


def gzip_lines(run: Run) -> None:
    data = gzip.compress(b"".join(b"chr1\t%d\t.\tA\tG\n" % number for number in range(3000)))
    run(lambda: sum(int(line.split()[1]) for line in gzip.decompress(data).decode().splitlines()))


def sqlite_rows(run: Run) -> None:
    database = sqlite3.connect(":memory:", check_same_thread=False)
    rounds = rounds_for(0.2)
    run(lambda: [database.execute("select ?", [compute(rounds)]).fetchone() for _ in range(20)])


def asyncio_tasks(run: Run) -> None:
    """Runs an event loop that knows nothing of lockd."""
    rounds = rounds_for(1.6)

    async def step() -> None:
        for _ in range(20):
            compute(rounds)
            await asyncio.sleep(0)

    run(lambda: asyncio.run(step()))


def pandas_rows(run: Run) -> None:
    pandas = importlib.import_module("pandas")
    frame = pandas.DataFrame({"group": [number % 7 for number in range(40)], "amount": range(40)})

    def step() -> None:
        for _, row in frame.iterrows():
            frame.loc[frame["group"] == row["group"], "amount"].sum()

    run(step)


def tqdm_bar(run: Run) -> None:
    tqdm = importlib.import_module("tqdm").tqdm
    rounds = rounds_for(1.0)
    with Path(os.devnull).open("w") as terminal:
        run(lambda: [compute(rounds) for _ in tqdm(range(20), file=terminal, mininterval=0)])


def django_command(run: Run) -> None:
    from django import setup
    from django.conf import settings
    from django.core.management import BaseCommand, call_command
    from django.template import Context, Engine

    settings.configure()
    setup()
    template = Engine().from_string("{% for number in numbers %}{{ number|floatformat:2 }}{% endfor %}")

    class Command(BaseCommand):  # type: ignore[misc]  # Django has no annotations.
        def handle(self, *_, **__) -> None:
            run(lambda: self.stdout.write(template.render(Context({"numbers": range(40)}))))

    with Path("report.txt").open("w", buffering=1) as report:
        call_command(Command(), stdout=report, skip_checks=True)


def celery_task(run: Run) -> None:
    """Runs the loop in a real worker, which has its broker in memory."""
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker="memory://", backend="cache+memory://")

    @app.task(name="batch")
    def batch() -> None:
        exists(1.0, run)

    with start_worker(app, perform_ping_check=False):
        batch.delay().get(interval=1)


def downloads(run: Run) -> None:
    """Parses a large document after each wait. Among many threads that do so, each rarely gets the GIL."""
    document = json.dumps([{"id": number, "name": f"n{number}", "values": [1.5, 2]} for number in range(10_000)])

    def step() -> None:
        threading.Event().wait(0.02)
        json.loads(document)

    run(step)


def random_names(count: int) -> list[str]:
    return [f"{number * 2654435761 % 2**32:x}" for number in range(count)]


def pandas_sort(run: Run) -> None:
    series = importlib.import_module("pandas").Series(random_names(4_000_000), dtype=object)
    run(series.sort_values)


def numpy_unique(run: Run) -> None:
    numpy = importlib.import_module("numpy")
    run(partial(numpy.unique, numpy.array(random_names(4_000_000), dtype=object)))


def large_pickle(run: Run) -> None:
    data = pickle.dumps([{"id": [number], "tags": {number}} for number in range(3_000_000)])
    run(partial(pickle.loads, data))


DEBUGGER = """
import json, socket, sys, time
stream = socket.create_connection(("127.0.0.1", int(sys.argv[1]))).makefile("rwb")

def send(command, **arguments):
    body = json.dumps({"seq": 1, "type": "request", "command": command, "arguments": arguments}).encode()
    stream.write(b"Content-Length: %d\\r\\n\\r\\n%s" % (len(body), body))
    stream.flush()

send("initialize", adapterID="debugpy")
send("attach", justMyCode=False)
while header := stream.readline():
    stream.readline()
    message = json.loads(stream.read(int(header.split()[1])))
    if message.get("event") == "initialized":
        send("configurationDone")
    elif message.get("event") == "stopped":
        time.sleep(8)
        send("continue", threadId=message["body"]["threadId"])
"""


def debugpy_breakpoint(run: Run) -> None:
    """Stops at a breakpoint, which suspends all threads, for as long as an editor's user would look around."""
    debugpy = importlib.import_module("debugpy")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    debugpy.listen(("127.0.0.1", port))
    with subprocess.Popen([sys.executable, "-c", DEBUGGER, str(port)]) as debugger:
        try:
            debugpy.wait_for_client()
            run(lambda: [debugpy.breakpoint(), compute(1)])
        finally:
            debugger.kill()


LONG_CALLS: dict[str, Callable[[Run], None]] = {
    "pandas sort": pandas_sort,
    "NumPy": numpy_unique,
    "pickle": large_pickle,
    "debugpy": debugpy_breakpoint,
}
"""Each step of these keeps all other threads from running for longer than a short TTL."""

PROGRAMS: dict[str, Callable[[Run], None]] = {
    "csv": csv_rows,
    "logging": logging_to_a_file,
    "json": json_files,
    "downloads": downloads,
    "gzip": gzip_lines,
    "sqlite": sqlite_rows,
    "asyncio": asyncio_tasks,
    "pandas": pandas_rows,
    "tqdm": tqdm_bar,
    "django": django_command,
    "celery": celery_task,
}


def program(name: str) -> Callable[[Run], None]:
    """Returns a program of the table, or for a name such as "0.2 ms", the worst case with items of that size."""
    return (PROGRAMS | LONG_CALLS).get(name) or partial(exists, float(name.removesuffix(" ms")))
