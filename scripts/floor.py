"""Defines the floor: the oldest supported versions of the libraries that programs use together with the client."""

import re
import tomllib
from pathlib import Path

OLDEST_PYTHON = "3.14"
EXTRAS = ("celery", "distributed-lock", "django", "fence", "grpc", "redis", "testing", "tooz")
TOOLS = (
    *("anyio", "apscheduler<4", "eventlet", "fastapi", "fixtures", "gevent", "gunicorn", "httpx", "hypothesis"),
    *("psutil", "psycopg[binary]", "pymysql", "pytest-timeout", "testtools", "uvicorn-worker"),
)
"""What the tests need besides. These have their current versions, as do lockd's own dependencies."""


def pins() -> list[str]:
    """Returns the requirements of the extras, with each lower bound as an exact version: "redis==7.1"."""
    project = tomllib.loads((Path(__file__).resolve().parent.parent / "pyproject.toml").read_text())["project"]
    needs = {each for extra in EXTRAS for each in project["optional-dependencies"][extra]}
    return sorted(re.sub(r">=([^,]+).*", r"==\1", each) for each in needs)
