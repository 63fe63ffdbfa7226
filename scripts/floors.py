"""Defines the environments that test the lower bounds in both pyproject.toml files.

There are three, because the server needs a newer gRPC and protobuf than the client, and the workflow services need a
newer Celery and SQLAlchemy than the rest.
"""

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path

OLDEST_PYTHON = "3.14"
TOOLS = ("anyio", "cryptography", "httpx", "hypothesis", "psutil", "pytest", "pytest-timeout", "pytest-xdist", "uvloop")
DRIVERS = ("psycopg2-binary", "pymysql")
CLIENT_EXTRAS = ("celery", "distributed-lock", "django", "fence", "redis", "tooz")


def lowest(requirement: str) -> str:
    """Turns a requirement such as "h2>=4.4,<5" into "h2==4.4", and keeps its marker."""
    return re.sub(r"^([^;>]+)>=([^,;]+)[^;]*", r"\1==\2", requirement)


@dataclass(frozen=True, kw_only=True)
class Floor:
    """An environment in which a project's direct dependencies have their lowest allowed versions.

    With `only_extras`, that applies to the extras alone. `tests` and the shorter `sample` are paths below tests/.
    """

    project: str
    extras: tuple[str, ...]
    only_extras: bool = False
    tools: tuple[str, ...]
    tests: tuple[str, ...]
    sample: tuple[str, ...]

    def pins(self) -> list[str]:
        """Returns the requirements of the project and its extras, with each lower bound as an exact version."""
        path = Path(__file__).resolve().parent.parent / self.project / "pyproject.toml"
        project = tomllib.loads(path.read_text())["project"]
        needs = [each for extra in self.extras for each in project["optional-dependencies"][extra]]
        base = project["dependencies"] if self.only_extras else map(lowest, project["dependencies"])
        return sorted({*base, *map(lowest, needs)})


FLOORS = {
    "client": Floor(
        project="pyclient",
        extras=(*CLIENT_EXTRAS, "grpc"),
        tools=(*TOOLS, "eventlet", "gevent"),
        tests=("client",),
        sample=("client/test_async.py", "client/test_locks.py", "client/test_platforms.py", "client/test_settings.py"),
    ),
    "server": Floor(
        project=".",
        extras=(*CLIENT_EXTRAS, "otel", "testing"),
        tools=(*TOOLS, *DRIVERS, "apscheduler<4", "fixtures", "opentelemetry-sdk", "testtools"),
        tests=(
            *("backup", "cli", "config", "daemon", "diagnosis", "gateway", "logs", "metrics", "pki", "server"),
            *("serving", "testing", "client/adapters", "client/fence"),
            *("client/frameworks/celery_in_process", "client/frameworks/test_django.py"),
        ),
        sample=(
            *("cli/test_certs.py", "daemon/test_systemd.py", "gateway/test_api.py", "serving/test_spans.py"),
            *("client/adapters/test_redis_lock.py", "client/fence/test_sql.py", "client/frameworks/test_django.py"),
            "server/test_watch.py",
        ),
    ),
    "workflows": Floor(
        project=".",
        extras=("workflows",),
        only_extras=True,
        tools=TOOLS,
        tests=("cli/test_event.py", "cli/test_handover.py", "workflows"),
        sample=("workflows/jobs/test_store.py", "workflows/serving/test_rest_handovers.py"),
    ),
}
