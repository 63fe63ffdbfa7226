"""Finds problems in the statuses of a cluster's nodes. `lockd doctor` and the console share these checks."""
