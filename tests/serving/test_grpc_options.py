"""Checks the names of the gRPC options that nodes set, because gRPC ignores unknown ones in silence."""

import importlib
import inspect
import re
from pathlib import Path

from lockd.serving.grpc import listener


def test_grpc_knows_every_option_that_is_set() -> None:
    library = Path(inspect.getfile(importlib.import_module("grpc._cython.cygrpc"))).read_bytes()
    names = re.findall(r'"(grpc\.[a-z0-9_.]+)"', inspect.getsource(listener))
    assert names
    assert [name for name in names if name.encode() not in library] == []
