"""This package implements the `lockd` command.

Only the module of the command that was typed is imported. Commands import the daemon, the client and gRPC only when
they run, so that help and shell completion start quickly.
"""

from lockd.cli.root import main

__all__ = ["main"]
