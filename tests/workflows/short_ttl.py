"""Runs `lockd` with a short TTL for its jobs, so that a test need not wait long after it has killed a worker."""

from lockd.cli import main
from lockd.workflows.jobs import locks

TTL_S = 8.0

if __name__ == "__main__":
    locks.TTL_S = TTL_S
    main(prog_name="lockd")
