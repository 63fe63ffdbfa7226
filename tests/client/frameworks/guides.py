"""Turns the examples of the framework guides into projects that tests can run."""

import os
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.support import forking
from tests.support.eventually import TIMEOUT_S
from tests.support.examples import examples

IS_FULL_SIZE = os.environ.get("FRAMEWORKS_FULL_SIZE") == "1"
"""`make suite NAME=frameworks` sets this variable. Otherwise the checks run at a small size."""
EXAMPLE_ENDPOINTS = "db1:2080,db2:2080,db3:2080"

DJANGO_MODULES = ("django.core.management.commands.migrate", "django.test", "psycopg", "lockd_client.client")
DJANGO_ADMIN = """
import os, sys
from django.core.management import execute_from_command_line
sys.path.insert(0, os.getcwd())
execute_from_command_line(["django-admin", *sys.argv[1:]])
"""
"""Does the same as `python -m django` in a process that was forked with DJANGO_MODULES."""

WITNESS = '''
"""Records each piece of work, and notices when two processes or threads do the same work at once."""
import contextlib, fcntl, os, pathlib

FOLDER = pathlib.Path(__file__).parent


def record(file, *words):
    with (FOLDER / file).open("a") as output:
        output.write(" ".join(map(str, words)) + "\\n")


@contextlib.contextmanager
def alone(name, *words):
    with (FOLDER / f"{name}.flock").open("w") as file:  # The kernel frees it if the process is killed.
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            record("overlaps", name, *words)
        record("begun", name, *words, os.getpid())
        yield
        record("done", name, *words)
'''

INVOICES = """
import asyncio, time
from witness import alone


def write_invoice(customer, fence):
    with alone(customer, fence):
        time.sleep(0.002)


async def write_invoice_async(customer, fence):
    with alone(customer, fence):
        await asyncio.sleep(0.002)
"""

DJANGO = {
    "settings.py": """
import os

SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF, INSTALLED_APPS = "test", ["127.0.0.1"], "urls", ["shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite"}}
if "POSTGRESQL" in os.environ:
    server = {"HOST": os.environ["POSTGRESQL"], "USER": "lockd", "NAME": "postgres"}
    DATABASES["default"] = {"ENGINE": "django.db.backends.postgresql", **server}
LOGGING = {"version": 1, "handlers": {"all": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["all"]}}
LOGGING["disable_existing_loggers"] = False
""",
    "urls.py": """
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from shop import orders, views


@transaction.atomic  # as ATOMIC_REQUESTS would
def order(request, customer):
    orders.place_order(customer)
    return HttpResponse(status=204)


urlpatterns = [
    path("blocking/<customer>", views.invoice),
    path("async/<customer>", views.invoice_async),
    path("order/<customer>", order),
]
""",
    "application.py": """
import asyncio
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from lockd_client.django import get_async_client, get_client

asgi, wsgi = get_asgi_application(), get_wsgi_application()
get_client().status()  # The workers inherit clients that have been used.
asyncio.run(get_async_client().status())
""",
    "shop/__init__.py": "",
    "shop/invoices.py": INVOICES,
    "shop/reminders.py": """
from witness import record


def due_reminders():
    return ["ada", "bob"]


def send(reminder):
    record("sent", reminder)
""",
    "shop/models.py": """
from django.db import models


class Order(models.Model):
    customer = models.TextField()
    number = models.IntegerField()

    class Meta:
        unique_together = [("customer", "number")]  # A lock that ends before the commit violates this.
""",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_initial.py": """
import time
from django.db import migrations, models
from witness import FOLDER, alone


def pause(apps, editor):
    with alone("migration"):
        while (FOLDER / "paused").exists():
            time.sleep(0.02)


class Migration(migrations.Migration):
    fields = [("id", models.AutoField(primary_key=True)), ("customer", models.TextField())]
    fields += [("number", models.IntegerField())]
    create = migrations.CreateModel("Order", fields, options={"unique_together": {("customer", "number")}})
    operations = [create, migrations.RunPython(pause)]
""",
}
"""The parts of a Django project that docs/python/web.md leaves to the reader."""


class Project:
    """A folder with the given files, to which each example of a guide is appended.

    An example names its file in a comment on its first line. `endpoints` replaces the nodes that the guide names, and
    `replacements` changes other text.
    """

    def __init__(
        self, folder: Path, page: str, endpoints: str, files: Mapping[str, str], replacements: Mapping[str, str] = {}
    ) -> None:
        self.folder = folder
        self.environment = os.environ | {"LOCKD_ENDPOINTS": endpoints, "PYTHONPATH": str(folder)}
        if "settings.py" in files:
            self.environment["DJANGO_SETTINGS_MODULE"] = "settings"
        for name, text in {"witness.py": WITNESS, **files}.items():
            self.append(name, text)
        guide = "\0".join(examples(*page.split("#"))).replace(EXAMPLE_ENDPOINTS, endpoints)
        for old, new in replacements.items():
            assert old in guide, f"{page} no longer contains {old}"
            guide = guide.replace(old, new)
        assert "db1" not in guide
        for example in guide.split("\0"):
            named = re.match(r"# (\S+\.py)\n", example)
            assert named, f"an example in {page} does not name its file"
            self.append(named[1], example)

    def append(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a") as file:
            file.write(f"{text}\n")

    def start(self, module: str, *arguments: str) -> subprocess.Popen[str]:
        """Starts `python -m ...` in the project, with its output and errors in one pipe."""
        command = [sys.executable, "-m", module]
        if module == "django":
            command = [*forking.python(DJANGO_MODULES, os.environ), "-c", DJANGO_ADMIN]
        return subprocess.Popen(
            [*command, *arguments],
            cwd=self.folder,
            env=self.environment,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def run(self, *module_and_arguments: str) -> str:
        """Runs `python -m ...` in the project, checks that it succeeds, and returns its output."""
        return finish(self.start(*module_and_arguments))

    def records(self, file: str) -> list[list[str]]:
        """Returns the words of each line that the project's code has recorded in a file."""
        path = self.folder / file
        return [line.split() for line in path.read_text().split("\n")[:-1]] if path.exists() else []


def finish(process: subprocess.Popen[str], code: int = 0) -> str:
    """Waits for a process, checks its exit code, and returns its output."""
    try:
        output, _ = process.communicate(timeout=TIMEOUT_S)
    finally:
        process.kill()
    assert process.returncode == code, output
    return output
