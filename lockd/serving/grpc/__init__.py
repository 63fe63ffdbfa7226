"""Runs a gRPC server. rpc.py shows what happens to each call before it reaches its implementation."""
