"""Checks the names of the gRPC options that nodes and clients set, because gRPC ignores unknown ones in silence."""

import importlib
import inspect
import re
from pathlib import Path
from types import ModuleType

import pytest

from lockd.serving.grpc import listener
from lockd_client._rpc import channels


@pytest.mark.parametrize("module", [listener, channels], ids=["node", "client"])
def test_grpc_knows_every_option_that_is_set(module: ModuleType) -> None:
    library = Path(inspect.getfile(importlib.import_module("grpc._cython.cygrpc"))).read_bytes()
    names = re.findall(r'"(grpc\.[a-z0-9_.]+)"', inspect.getsource(module))
    assert names
    assert [name for name in names if name.encode() not in library] == []
