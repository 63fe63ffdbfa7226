"""Checks how failed attempts are classified and which endpoint is tried next, on a manual clock."""

import pytest

from lockd_client import CallFailed, LockdError, OutcomeUnknown, RequestTooOld, SessionLost, Unavailable
from lockd_client._engine.endpoint_picker import AVOID_S, BACKOFF_MAX_S, MOVE_PAUSE_S, EndpointPicker
from lockd_client._rpc.retry import AttemptLog, Failure, Repeat

NODES = ("a:1", "b:1", "c:1")


def failure(code: str, reason: str = "", *, sent: bool = True) -> Failure:
    return Failure(endpoint="a:1", code=code, reason=reason, details="", sent=sent)


def route() -> EndpointPicker:
    return EndpointPicker(NODES, rng=lambda: 1.0)


def test_backoff_applies_only_after_every_endpoint_has_failed() -> None:
    campaign, turns, pauses = route(), [], []
    for _ in range(3 * 8):
        turns.append(campaign.endpoint)
        campaign.failed(campaign.endpoint, 100.0)
        pauses.append(round(campaign.not_before - 100.0, 9))
    assert turns == list(NODES) * 8
    assert pauses[2::3] == [0.05, 0.1, 0.2, 0.4, *[BACKOFF_MAX_S] * 4]
    assert set(pauses[0::3] + pauses[1::3]) == {0.0}


def test_client_stays_on_the_endpoint_that_succeeded_and_resets_its_retry_backoff() -> None:
    campaign = route()
    for _ in range(5):
        campaign.failed(campaign.endpoint, 0.0)
    campaign.succeeded("b:1")
    assert campaign.endpoint == "b:1"
    for _ in range(3):
        campaign.failed(campaign.endpoint, 10.0)
    assert campaign.not_before == pytest.approx(10.05)


def test_resetting_the_clients_retry_backoff_allows_an_immediate_attempt() -> None:
    campaign = route()
    for _ in range(30):
        campaign.failed(campaign.endpoint, 0.0)
    campaign.reset_backoff()
    assert campaign.not_before == 0.0


def test_switches_to_the_leader_are_rate_limited() -> None:
    campaign = route()
    assert campaign.switch_to("c:1", 0.0) == "c:1"
    assert campaign.switch_to("b:1", MOVE_PAUSE_S / 2) is None
    assert campaign.switch_to("b:1", MOVE_PAUSE_S) == "b:1"


def test_unreachable_leader_address_is_avoided_temporarily() -> None:
    campaign = route()
    assert campaign.switch_to("10.0.0.9:2080", 0.0) == "10.0.0.9:2080"
    campaign.avoid("10.0.0.9:2080", 1.0)
    assert campaign.switch_to("10.0.0.9:2080", 5.0) is None
    assert campaign.switch_to("10.0.0.9:2080", 1.0 + AVOID_S) == "10.0.0.9:2080"
    assert campaign.endpoint == "a:1"


def test_invalid_leader_address_is_ignored() -> None:
    assert route().switch_to("dns:///x y", 0.0) is None


def test_timeout_before_the_first_attempt_is_reported_as_unavailable() -> None:
    error = AttemptLog(Repeat.SAFE).exhausted()
    assert isinstance(error, Unavailable)
    assert "before the first attempt" in str(error)


@pytest.mark.parametrize(("sent", "kind"), [(True, OutcomeUnknown), (False, Unavailable)])
def test_outcome_is_unknown_only_if_the_request_may_have_been_sent(sent: bool, kind: type[LockdError]) -> None:
    attempt_log = AttemptLog(Repeat.SAFE)
    assert attempt_log.failed(failure("UNAVAILABLE", sent=sent)) is None
    assert isinstance(attempt_log.exhausted(), kind)
    assert attempt_log.exhausted().endpoints == ("a:1",)


@pytest.mark.parametrize(
    ("codes", "expected"),
    [
        (["UNAVAILABLE", "DEADLINE_EXCEEDED"], "a:1: DEADLINE_EXCEEDED (previous attempt: a:1: UNAVAILABLE)"),
        (["UNAVAILABLE", "DEADLINE_EXCEEDED", "DEADLINE_EXCEEDED"], "a:1: DEADLINE_EXCEEDED"),
        (["DEADLINE_EXCEEDED", "UNAVAILABLE"], "a:1: UNAVAILABLE"),
        (["DEADLINE_EXCEEDED"], "a:1: DEADLINE_EXCEEDED"),
    ],
)
def test_error_message_includes_the_previous_attempts_error_when_the_last_retry_times_out(
    codes: list[str], expected: str
) -> None:
    attempt_log = AttemptLog(Repeat.READ)
    for code in codes:
        assert attempt_log.failed(failure(code)) is None
    assert attempt_log.exhausted().last_error == expected


def test_rejected_retry_gives_outcome_unknown_if_an_earlier_attempt_may_have_succeeded() -> None:
    """A rejection of the retry says nothing about the earlier call, which may hold the lock."""
    asked_again = AttemptLog(Repeat.SAFE, in_doubt=True)
    assert isinstance(asked_again.failed(failure("RESOURCE_EXHAUSTED", "LIMIT_REACHED")), OutcomeUnknown)
    assert isinstance(asked_again.exhausted(), OutcomeUnknown)


@pytest.mark.parametrize(
    ("code", "reason", "kind"),
    [
        ("FAILED_PRECONDITION", "TOO_OLD", RequestTooOld),
        ("FAILED_PRECONDITION", "ANSWERED", RequestTooOld),
        ("FAILED_PRECONDITION", "SESSION_ENDED", SessionLost),
        ("ABORTED", "WITHDRAWN", CallFailed),
    ],
)
def test_client_reports_the_rejection_of_a_retry_instead_of_the_first_attempts_unknown_outcome(
    code: str, reason: str, kind: type[LockdError]
) -> None:
    attempt_log = AttemptLog(Repeat.SAFE)
    assert attempt_log.failed(failure("UNAVAILABLE")) is None
    error = attempt_log.failed(failure(code, reason))
    assert type(error) is kind
    assert error.reason == reason


def test_client_retries_a_request_that_the_server_aborted_in_favour_of_a_newer_attempt() -> None:
    assert AttemptLog(Repeat.SAFE).failed(failure("ABORTED", "SUPERSEDED")) is None
