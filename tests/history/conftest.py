from tests.raft.conftest import _end_clusters  # noqa: F401  # a fixture
