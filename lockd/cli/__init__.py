"""This package implements the `lockd` command.

Only the module of the command that was typed is imported. Commands import the daemon, the client and gRPC only when
they run, so that help and shell completion start quickly.
"""

from typing import TYPE_CHECKING

from lockd.cli.imports import import_quickly
from lockd.cli.termination import emulate_default_action

emulate_default_action()  # This comes first, because a container may be stopped during the imports.

if TYPE_CHECKING:
    from lockd.cli.root import main
else:
    main = import_quickly("lockd.cli.root").main

__all__ = ["main"]
