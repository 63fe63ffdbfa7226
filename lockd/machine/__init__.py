"""Implements the replicated state machine, which turns committed commands into outcomes and events.

The package is deterministic: it uses no I/O, clock, randomness or configuration. Start with apply.py.
"""
