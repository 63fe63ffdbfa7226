"""Defines the backup file format, and restores a backup as a new cluster."""
