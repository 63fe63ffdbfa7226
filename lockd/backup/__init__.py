"""The backup file format, and restoring a backup as a new cluster."""
