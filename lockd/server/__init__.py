"""Implements the RPCs of a node. api.py lists them, and lockd.serving offers them over gRPC and HTTP."""
