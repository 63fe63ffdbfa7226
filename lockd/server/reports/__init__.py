"""Computes contention reports, timelines and activity from a node's history, as docs/reference/reports.md describes."""
