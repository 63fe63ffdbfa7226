"""This package reads the client's settings and endpoints. The server shares its file readers."""
