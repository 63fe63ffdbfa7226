from tests.support.logging_state import restored_structlog  # noqa: F401  # a fixture
