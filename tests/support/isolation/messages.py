"""Defines what a worker tells pytest's own process."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Started:
    """The worker's next test begins."""


@dataclass(frozen=True)
class Reported:
    """A phase of the test has ended, with this serialized report."""

    report: dict[str, Any]


@dataclass(frozen=True)
class Finished:
    """The test has been torn down."""


@dataclass(frozen=True)
class Warned:
    """A test has caused a warning that is not an error."""

    nodeid: str
    category: str
    text: str
    filename: str
    line_number: int


@dataclass(frozen=True)
class Stopped:
    """The whole session must end, as after `pytest.exit()` or pdb's `quit`."""

    reason: str
    exit_code: int | None = None


@dataclass(frozen=True)
class Borrow:
    """The worker waits for an instance of this shared fixture."""

    fixture: str


type Message = Started | Reported | Finished | Warned | Stopped | Borrow
