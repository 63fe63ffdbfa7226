"""Reads the client's settings, endpoints and credentials."""
