"""Imports the large modules that a command needs, without paying for garbage collection."""

import gc
import sys
from importlib import import_module
from types import ModuleType


def import_quickly(name: str) -> ModuleType:
    """Imports a module with the garbage collector paused, and exempts all existing objects from later collections.

    Modules, classes and functions live until the process exits. Scanning them during the import, and again at exit,
    would take a quarter of the time of a short command.
    """
    if name in sys.modules or not gc.isenabled():
        return import_module(name)
    gc.disable()
    try:
        return import_module(name)
    finally:
        gc.freeze()
        gc.enable()
