"""How a submission is refused."""

from collections.abc import Iterator
from contextlib import contextmanager

from lockd.workflows.steps import Failed, TryAgain


class Rejected(ValueError):
    """A submission that is not taken in. Names field and reason, and never has a password."""

    def __init__(self, field: str, reason: str) -> None:
        super().__init__(f"{field}: {reason}")
        self.field = field
        self.reason = reason


class Forbidden(Rejected):
    """A submission names a database that is outside of the prefixes of the caller's token."""


@contextmanager
def as_answer(field: str) -> Iterator[None]:
    """Trouble with a database, as the answer to who named it."""
    try:
        yield
    except (Failed, TryAgain) as error:
        raise Rejected(field, str(error)) from None
