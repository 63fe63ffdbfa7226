"""Keeps calls to the tests' own servers away from any HTTP proxy that the environment names.

This is not in conftest.py, because the long suites and the benchmarks need it too, and they run without pytest.
"""

import os

PROXY_VARIABLES = ("http_proxy", "https_proxy", "all_proxy", "grpc_proxy")
LOOPBACK = "localhost,127.0.0.1,127.0.0.2,::1"


def bypass_proxy() -> None:
    """Exempts gRPC and loopback from the proxy. Other traffic still uses it, because some tests install packages."""
    os.environ["grpc_proxy"] = ""  # noqa: SIM112 - gRPC reads only the lowercase name
    exempt = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
    if exempt != "*" and LOOPBACK not in exempt:
        for name in ("no_proxy", "NO_PROXY"):
            os.environ[name] = f"{exempt},{LOOPBACK}".lstrip(",")


if any(name.lower() in PROXY_VARIABLES for name in os.environ):
    bypass_proxy()
