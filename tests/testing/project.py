"""Configures pytest for a user's project that the tests generate."""

SETTINGS = """
[pytest]
addopts = -p no:cacheprovider --disable-plugin-autoload -p lockd -p anyio
filterwarnings = error
"""
