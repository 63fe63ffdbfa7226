"""Limits the CPU time, memory and concurrent calls that callers may use on a node."""
