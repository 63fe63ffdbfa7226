"""Pickles a client as its settings, so that it can be sent to the workers of a process pool.

A pool unpickles its arguments for every job, and nobody closes them. So all copies with equal settings share one
connection, which stays open until the process ends.
"""

from datetime import timedelta
from pathlib import Path
from typing import Any

from lockd_client._api import registry
from lockd_client._api.named_holds import NamedHolds
from lockd_client._arguments import DEFAULT_TIMEOUT
from lockd_client._config.settings import ClientArguments, Settings
from lockd_client._holds.lock_base import shallow_copy
from lockd_client._holds.session_state import Driver

_originals: dict[object, _Picklable] = {}


def portable_arguments(given: ClientArguments, settings: Settings, timeout: float) -> dict[str, Any]:
    """Returns the constructor arguments with which another process reaches the same cluster.

    An access token from the environment or client.toml is left out, so the other process looks for its own.
    """
    files: dict[str, Path | None] = {name: getattr(settings, name) for name in ("token_file", "cacert", "cert", "key")}
    paths = {name: str(path) for name, path in files.items() if path is not None}
    return dict(
        paths, endpoints=settings.endpoints, timeout=_portable(timeout), token=given.token, insecure=settings.insecure
    )


def _portable(timeout: float) -> float | timedelta:
    """Returns a timeout for a pickle, in which the number 10 means the default, so a given 10 is a timedelta."""
    if timeout == DEFAULT_TIMEOUT and timeout is not DEFAULT_TIMEOUT:
        return timedelta(seconds=timeout)
    return float(timeout)


class _Picklable:
    """A base class of both clients. The attributes that an application or a subclass has added are pickled too."""

    _arguments: dict[str, Any]
    _own_attributes: frozenset[str]
    _is_copy = False

    def __reduce__(self) -> tuple[object, ...]:
        own = self._own_attributes | {"_own_attributes"}
        added = {name: value for name, value in vars(self).items() if name not in own}
        return _unpickled, (type(self), self._arguments), added

    def __copy__(self) -> Any:
        copy = shallow_copy(self)
        registry.add(copy)
        return copy


def _unpickled(cls: type[_Picklable], arguments: dict[str, Any]) -> _Picklable:
    """Creates a copy. This is not a class method, which cloudpickle would send by value with all that it refers to."""
    kind = next(base for base in cls.__mro__ if _Picklable in base.__bases__)
    if arguments["timeout"] == DEFAULT_TIMEOUT:
        arguments = arguments | {"timeout": DEFAULT_TIMEOUT}
    key = (kind, *arguments.items())
    if key in _originals and _is_closed(vars(_originals[key])["_transport"]):  # A test fixture has closed it.
        _originals.pop(key, None)
    original = _originals.get(key) or _originals.setdefault(key, kind(**arguments))
    copy = object.__new__(cls)
    vars(copy).update(vars(original), _is_copy=True)
    # Otherwise one job's Unlock() could release another job's lock.
    vars(copy)["_named_holds"] = NamedHolds(vars(copy)["_agents"])
    registry.add(copy)
    return copy


def _is_closed(driver: Driver) -> bool:
    with driver.locked_engine() as engine:
        return engine.is_closed
