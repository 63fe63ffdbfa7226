"""Adapts PySyncObj, which implements Raft's elections and log replication."""
