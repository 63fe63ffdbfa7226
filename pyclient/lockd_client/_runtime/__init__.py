"""Support for forks, greenlets and signal handlers in the host program."""
