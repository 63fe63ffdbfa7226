"""Supervises the child process of `lockd run` while the lock is held."""
