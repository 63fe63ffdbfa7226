"""Replicates the state machine with Raft.

`replica.py` is the entry point: it runs the main loop and connects the other modules. `engine/` adapts PySyncObj,
`transport/` carries messages between nodes, `membership/` adds and removes nodes, and `safeguards/` detects
operators' mistakes. `ports.py` and `recorder.py` define what a replica needs from other packages, and `api.py`
what it offers to them.
"""
