"""This package decides which run a lock is for: the one with a given key, or the current period of a schedule."""
