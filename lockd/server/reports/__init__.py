"""Computes contention reports, timelines and activity from a node's history, as docs/inspecting.md describes."""
