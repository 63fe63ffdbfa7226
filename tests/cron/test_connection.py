"""Tests how the scheduler describes the errors of its client."""

import pytest

import lockd_client
from lockd.cron.connection import describe_error


@pytest.mark.parametrize(
    "kind", ["Unavailable", "OutcomeUnknown", "RequestTooOld", "PermissionDenied", "Unauthenticated", "LimitReached"]
)
def test_error_is_described_with_its_details_and_without_python_advice(kind):
    text = describe_error(getattr(lockd_client, kind)("the cause", endpoints=["db1:2080"]))
    assert text.endswith("Tried db1:2080. Last error: the cause")
    assert "=" not in text
    assert "()" not in text
