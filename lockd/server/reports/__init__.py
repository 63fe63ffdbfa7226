"""Computes contention reports, timelines and activity from a node's history. docs/reports.md defines the figures."""
