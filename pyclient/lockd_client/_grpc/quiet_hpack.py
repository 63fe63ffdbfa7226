"""Loads a copy of `hpack` that logs nothing. The program's own `hpack` stays as it is.

At level DEBUG, `hpack` logs every header that it encodes or decodes. That would reveal the access token, and run the
program's logging code in the poller, where it could delay renewals or raise. A filter would come too late, because the
program's record factory runs before it, and a logger's level is for the program to set.
"""

import logging
from importlib.util import find_spec, module_from_spec
from typing import Any


def _quiet_copy(name: str) -> Any:
    spec: Any = find_spec(name)
    module: Any = module_from_spec(spec)
    spec.loader.exec_module(module)
    module.log = logging.Logger(name)  # The program's configuration must not reach it.
    module.log.disabled = True
    return module


hpack = _quiet_copy("hpack.hpack")
hpack.HeaderTable = _quiet_copy("hpack.table").HeaderTable
