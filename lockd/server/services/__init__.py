"""Implements the gRPC services, and translates between their messages and the state machine's values."""
