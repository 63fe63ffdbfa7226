"""This package has the logic for retries, connections, leases and locks. It does no I/O, so both clients share it."""
