"""Contains the management commands that replace those of Django."""
