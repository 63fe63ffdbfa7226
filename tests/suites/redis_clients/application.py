"""Is a Django or Celery application whose locks have a connection of their own. applications.py has the protocol."""

import importlib
import sys
import warnings
from typing import Any

import redis

from tests.support.json_process import serve

VARIANT, ROLE, DATA_PORT, LOCK_PORT = sys.argv[1:]
DATA_URL, LOCK_URL = f"redis://127.0.0.1:{DATA_PORT}/0", f"redis://127.0.0.1:{LOCK_PORT}/1"

data = redis.Redis.from_url(DATA_URL, socket_timeout=None)


def work() -> None:
    data.rpush("started", 1)
    data.blpop(["gate"])
    data.rpush("done", 1)


class DjangoSite:
    """Locks as Celery's manual suggests, with add() and delete()."""

    def __init__(self) -> None:
        from django.conf import settings
        from django.core.cache import caches

        urls = {"default": DATA_URL, "locks": LOCK_URL}
        settings.configure(CACHES={name: {"BACKEND": VARIANT, "LOCATION": url} for name, url in urls.items()})
        self._locks = caches["locks"]

    def submit(self) -> str:
        if not self._locks.add("import-feed", "locked", 600):
            return "skipped"
        try:
            work()
        finally:
            self._locks.delete("import-feed")
        return "ran"


class CelerySite:
    def __init__(self) -> None:
        from celery import Celery
        from celery.signals import worker_ready

        self.app = Celery("shop", broker=DATA_URL)
        library = self._library = importlib.import_module(f"celery_{VARIANT}")
        if VARIANT == "once":
            self.app.conf.ONCE = {"backend": "celery_once.backends.Redis", "settings": {"url": LOCK_URL}}
        else:
            self.app.conf.update(singleton_backend_url=LOCK_URL, singleton_raise_on_duplicate=True)
            worker_ready.connect(self._clear_locks)
        self._task = self.app.task(
            work, name="work", base=library.QueueOnce if VARIANT == "once" else library.Singleton
        )

    def _clear_locks(self, **_: Any) -> None:
        self._library.clear_locks(self.app)
        data.rpush("ready", 1)

    def submit(self) -> str:
        duplicate = self._library.AlreadyQueued if VARIANT == "once" else self._library.DuplicateTaskError
        try:
            self._task.delay()
        except duplicate:
            return "skipped"
        return "queued"


if __name__ == "__main__":
    if ROLE == "worker":
        warnings.filterwarnings("ignore", ".* superuser privileges")
        site = CelerySite()
        site.app.worker_main(
            ["--quiet", "worker", "--pool=solo", "--without-mingle", "--without-gossip", "-l", "ERROR"]
        )
    else:
        serve(DjangoSite() if "django" in VARIANT else CelerySite())
