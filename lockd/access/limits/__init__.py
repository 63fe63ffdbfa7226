"""Limits the memory and the concurrent calls that callers may use on a node."""
