"""Tests that work neither outlives its lock nor counts as done when it is not. `run.py` runs the whole matrix."""
