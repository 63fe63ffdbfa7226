"""Builds and serves the OpenAPI description of the HTTP API."""
