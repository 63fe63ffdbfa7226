"""Runs an HTTP server that offers RPCs as JSON, together with a console, metrics and health probes."""
