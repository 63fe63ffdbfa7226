"""Detects operators' mistakes, such as a foreign peer or a rolled-back disk, and replicas that have diverged."""
