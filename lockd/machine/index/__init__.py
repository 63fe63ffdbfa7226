"""Provides in-memory indexes over the state machine's tables. They are derived data, and are never stored."""
