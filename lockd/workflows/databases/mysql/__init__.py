"""Copies, verifies and swaps MySQL and MariaDB databases."""
