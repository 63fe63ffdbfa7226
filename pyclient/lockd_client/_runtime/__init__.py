"""This package adapts the client to the host program's threads, forks, greenlets and signal handlers."""
