"""The errors with which a handover request is rejected."""

from collections.abc import Iterator
from contextlib import contextmanager

from lockd.workflows.jobs.values import Rejected
from lockd.workflows.steps import Failed, TryAgain


class Forbidden(Rejected):
    """A submission names a database that is outside of the prefixes of the caller's token."""


@contextmanager
def rejecting(field: str) -> Iterator[None]:
    """Converts database errors inside the `with` block to Rejected, naming the request field that caused them."""
    try:
        yield
    except (Failed, TryAgain) as error:
        raise Rejected(field, str(error)) from None
