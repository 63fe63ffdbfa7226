"""Fixtures for the tests of the services' APIs."""

from tests.workflows.jobs.speed import prompt_workers, statements_compiled_once, tmp_path  # noqa: F401  # fixtures
