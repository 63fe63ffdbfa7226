"""Counts, times and traces the calls that a process serves."""
