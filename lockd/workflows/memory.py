"""Gives names and types to a job's memory, which is the JSON object in which its steps keep their state.

Only this module and each workflow's memory.py know the keys. Jobs outlive releases, so a key never changes its meaning.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any, Protocol, Self, cast


class Store(Protocol):
    """Contains a job's memory. A steps.Run is a store whose writes are durable, and may raise Stopped."""

    def recall(self, key: str, default: Any = None) -> Any:
        """Returns a value that was stored with remember(), even by an earlier step or attempt."""

    def remember(self, **values: Any) -> None:
        """Stores JSON-serializable values, all at once."""


class Values(dict[str, Any]):
    """Stores a copy of a job's memory, for code that is not running the job."""

    def recall(self, key: str, default: Any = None) -> Any:
        return self.get(key, default)

    def remember(self, **values: Any) -> None:
        self.update(values)


class View:
    """Presents the keys of a store that begin with `prefix` as attributes. Assigning to one writes to the store."""

    def __init__(self, store: Store, prefix: str = "") -> None:
        self.store = store
        self.prefix = prefix

    @classmethod
    def of(cls, stored: Mapping[str, Any]) -> Self:
        """Returns a view for reading the memory of a stored job."""
        return cls(Values(stored))


class Field[T]:
    """Declares an attribute of a View, with its key and the value that it has while that key is absent."""

    def __init__(self, key: str, default: T) -> None:
        self._key = key
        self._default = default

    def __get__(self, view: View, _owner: type) -> T:
        return cast("T", view.store.recall(view.prefix + self._key, self._default))

    def __set__(self, view: View, value: T) -> None:
        view.store.remember(**{view.prefix + self._key: value})


class Phase(Enum):
    """Says how far a piece of work has come. Work that was interrupted or rolled back stays BEGUN."""

    NOT_BEGUN = None
    BEGUN = True
    FINISHED = False

    @classmethod
    def of(cls, stored: object) -> Self:
        return cls(None if stored is None else bool(stored))


class JobMemory(View):
    """Presents the values that the job engine itself uses."""

    output = Field[Any]("output", None)  # what the job's callers see
    starts = Field("starts", 0)  # how often its command has been started
    retries = Field("retries", 0)
    retry_request = Field("retry_request", "")  # the request_id of the latest retry
    crashes = Field[Mapping[str, Any] | None]("crashes", None)  # see jobs/crashes.py


def progress_in(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the part of a job's memory that changes only when the job makes progress."""
    return {key: value for key, value in stored.items() if key not in ("crashes", "output", "starts")}
