"""Runs the recipes of docs/batch.md on a real Slurm. See run.py."""
