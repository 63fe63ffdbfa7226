"""This package describes the gRPC calls, and converts between their messages and the client's values."""
