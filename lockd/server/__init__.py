"""Implements the gRPC front end: the listener, TLS, error handling and, in `services`, the calls themselves."""
