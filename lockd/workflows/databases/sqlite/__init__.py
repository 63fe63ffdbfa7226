"""Copies, verifies and swaps SQLite files."""
