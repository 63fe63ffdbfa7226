"""Limits on the time, memory and calls that callers may use on a node."""
