"""Decides which calls may reach the Raft log: authentication, authorization, validation, limits and the audit log.

The gRPC and HTTP front ends share this package, so both enforce the same rules. Start with admission.py.
"""
