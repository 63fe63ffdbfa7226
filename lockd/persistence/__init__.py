"""Stores a node's records and snapshot files, on disk with LevelDB or in memory, and detects damaged data."""
