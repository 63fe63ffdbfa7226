"""Runs `lockd handover` against a test service."""

from collections.abc import Mapping

from click.testing import CliRunner, Result

from lockd.cli import main
from tests.workflows.serving.service import Service

WHO = ("--contact", "ann@example.org", "--comment", "new genes")


def environment(service: Service) -> dict[str, str]:
    return {"LOCKD_HANDOVER": f"127.0.0.1:{service.server.grpc_port}"}


def run(service: Service, *arguments: str, input: str | None = None, env: Mapping[str, str] | None = None) -> Result:
    runner = CliRunner(env={**environment(service), **(env or {})})
    result = runner.invoke(main, ["handover", *arguments], input=input)
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result
