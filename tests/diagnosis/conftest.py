from tests.cli.conftest import _midday, node  # noqa: F401  # fixtures
