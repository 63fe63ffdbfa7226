"""This package has the parts of LockdClient and AsyncLockdClient that are built on top of their lock objects."""
