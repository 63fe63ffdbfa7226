"""A WSGI application and a pool program whose jobs contend for a few locks. It runs in the directory of its test."""

import asyncio
import multiprocessing
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lockd_client import AsyncLockdClient, LockdClient, LockdError, LockTimeout

FOLDER = Path(os.environ["CONTENDERS_FOLDER"])

client, async_client = LockdClient(timeout=60), AsyncLockdClient(timeout=60)
if "CONTENDERS_CONNECT" in os.environ:
    client.status()


def work(lock, number):
    """Records the lock's fencing token. It raises FileExistsError if another holder is at work."""
    ((name, _),) = lock.names
    (FOLDER / name).mkdir()
    client.status()  # The round trip gives the others time to overlap.
    with (FOLDER / "done").open("a") as done:
        done.write(f"{name} {lock.token} {number} {os.getpid()}\n")
    (FOLDER / name).rmdir()


def lock_for(client, number):
    return client.lock(f"name-{number % 3}", 600, owner="web")  # With one owner, all requests for a name are equal.


def with_lock(lock, number):
    with lock:
        work(lock, number)


def with_client(client, number):
    with_lock(lock_for(client, number), number)


async def with_async_client(number):
    async with lock_for(async_client, number) as lock:
        work(lock, number)


def application(environ, respond):
    number, answer = int(environ["PATH_INFO"][1:]), "ok"
    try:
        if number % 4 == 3:
            with ThreadPoolExecutor(1) as pool:  # In the main thread, asyncio would replace uWSGI's signal handler.
                pool.submit(asyncio.run, with_async_client(number)).result()
        else:
            with_client(client, number)
    except LockdError as error:
        answer = f"{type(error).__name__}: {error}"
    respond("200 OK", [])
    return [answer.encode()]


def run_jobs(starmap, count):
    starmap(with_client, [(client, number) for number in range(0, count, 2)])
    starmap(with_lock, [(lock_for(client, number), number) for number in range(1, count, 2)])
    with client.lock("busy", owner="parent"):
        try:
            starmap(with_lock, [(client.lock("busy", wait=0), 0)])
        except LockTimeout as error:
            sys.stdout.write(f"held by {error.holders[0].owner}\n")


def main(kind, workers, count):
    if kind == "dask":
        from distributed import Client  # type: ignore[import-not-found]  # Only `make suite NAME=frameworks` installs it.

        with Client(n_workers=workers, threads_per_worker=2, host="127.0.0.1", dashboard_address="127.0.0.1:0") as dask:
            run_jobs(lambda function, jobs: dask.gather([dask.submit(function, *job) for job in jobs]), count)
    elif kind == "joblib":
        from joblib import Parallel, delayed  # type: ignore[import-not-found]  # Only `make suite NAME=frameworks` installs it.

        run_jobs(lambda function, jobs: Parallel(workers)(delayed(function)(*job) for job in jobs), count)
    else:
        with multiprocessing.get_context(kind).Pool(workers) as pool:
            run_jobs(pool.starmap, count)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
