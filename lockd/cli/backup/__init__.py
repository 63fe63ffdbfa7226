"""Chooses the node that a backup is read from, and writes the backup file."""
