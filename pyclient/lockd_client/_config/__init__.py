"""This package reads the client's settings, endpoints and credentials. The server shares its file readers."""
