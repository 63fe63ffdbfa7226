"""Serves a table of RPCs over gRPC and HTTP, with TLS, authentication, limits and call metrics.

Nodes and the workflow services share this package, so it knows nothing of Raft or storage. Start with listeners.py.
"""
