"""Benchmarks of lockd. Run one from the repository's root with `python -m bench.NAME`."""

import os

# gRPC reads this when it is imported. It would otherwise log every connection that a benchmark breaks on purpose.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
