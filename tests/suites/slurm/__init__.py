"""Runs the recipes of docs/jobs/batch.md on a real Slurm. See run.py."""
