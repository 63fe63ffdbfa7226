from tests.cli.conftest import _midday, node, separate_stderr  # noqa: F401  # fixtures
