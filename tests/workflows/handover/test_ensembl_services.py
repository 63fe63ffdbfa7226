"""Tests that a job in an Ensembl service is submitted once and polled until it ends, and that errors are passed on."""

import socket
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.handover import Settings
from lockd.workflows.handover.ensembl_services import (
    LIST_ERRORS_MAX,
    Service,
    clean_message,
    run_remote_job,
    shared_uri,
)
from lockd.workflows.handover.memory import RemoteJob
from lockd.workflows.steps import Failed, Stopped, TryAgain
from tests.workflows.handover.ensembl import Ensembl, serving
from tests.workflows.handover.small_run import SmallRun

SETTINGS = Settings(metadata_store=Address("sqlite", "unused"), retry_wait_s=10, service_max_s=3600)
REQUEST = {"database": "a", "tag": "job-1"}


@pytest.fixture
def ensembl() -> Iterator[Ensembl]:
    with serving(Ensembl()) as service:
        yield service


@pytest.fixture
def run(lockd_client) -> SmallRun:
    return SmallRun(lockd_client, {})


def ask(run, ensembl, settings=SETTINGS, **options):
    service = Service("the datacheck service", f"{ensembl.url}/jobs", **options)
    return run_remote_job(
        run,
        RemoteJob(run, "key"),
        service,
        REQUEST,
        lambda job: job["input"]["tag"] == "job-1",
        lambda job: job["status"] not in ("submitted", "running"),
        settings,
    )


@pytest.mark.slow
def test_remote_job_status_is_polled_at_growing_intervals(run, ensembl):
    ensembl.states = [{"status": "submitted"}, *[{"status": "running"}] * 9, {"status": "complete", "output": 5}]
    assert ask(run, ensembl)["output"] == 5
    assert ensembl.posted == [REQUEST]
    assert run.pauses == sorted(run.pauses)
    assert run.pauses[0] < 1
    assert run.pauses[-1] == 10
    assert run.messages == [f"Waiting for the datacheck service, job 1: {ensembl.url}/jobs/1"]


def test_resumed_handover_does_not_resubmit_its_job_to_the_ensembl_service(run, ensembl):
    ensembl.states = [{"status": "running"}, {"status": "complete"}]

    def stop():
        if run.pauses:
            run.at = lambda: None
            raise Stopped("the worker stops")

    run.at = stop
    with pytest.raises(Stopped):
        ask(run, ensembl)
    assert ask(run, ensembl)["status"] == "complete"
    assert len(ensembl.posted) == 1


def test_remote_job_is_found_instead_of_resubmitted_after_a_lost_response(run, ensembl):
    ensembl.post({"database": "b", "tag": "job-0"})
    ensembl.errors = [(0, "")]
    with pytest.raises(TryAgain, match="the datacheck service at http://127.0.0.1:.*/jobs does not answer"):
        ask(run, ensembl)
    assert ask(run, ensembl)["id"] == 2
    assert len(ensembl.posted) == 2


def test_job_is_resubmitted_after_status_503(run, ensembl):
    ensembl.errors = [(503, "<h1>Service Unavailable</h1>")]
    with pytest.raises(TryAgain, match="/jobs answered 503: <h1>Service Unavailable</h1>"):
        ask(run, ensembl)
    assert ask(run, ensembl)["id"] == 1


def test_job_is_resubmitted_after_a_lost_reply_if_jobs_cannot_be_listed(run, ensembl):
    ensembl.errors = [(0, ""), (405, "")]
    with pytest.raises(TryAgain):
        ask(run, ensembl)
    assert ask(run, ensembl)["id"] == 2


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ('{"error": "unknown server mysql://ada:pw@db1:3306/"}', "unknown server mysql://ada:***@db1:3306/"),
        ('{"src_host": ["This field may not be blank."]}', '{"src_host": ["This field may not be blank."]}'),
        ("no", "no"),
        ("", "nothing"),
    ],
)
def test_job_rejected_by_a_remote_ensembl_service_fails_with_that_services_error_message(run, ensembl, answer, reason):
    ensembl.errors = [(400, answer)]
    with pytest.raises(Failed) as failure:
        ask(run, ensembl)
    assert str(failure.value) == f"the datacheck service at {ensembl.url}/jobs answered 400: {reason}"


def test_unreachable_ensembl_service_raises_a_retryable_error(run, ensembl):
    with pytest.raises(TryAgain, match="does not answer: .*Connection refused"):
        run_remote_job(run, RemoteJob(run, "key"), Service("it", "http://127.0.0.1:1/jobs"), {}, bool, bool, SETTINGS)


def test_remote_job_fails_after_the_time_limit(run, ensembl):
    ensembl.states = [{"status": "running"}]
    with pytest.raises(Failed, match="has not finished its job 1 within 0 hours"):
        ask(run, ensembl, replace(SETTINGS, service_max_s=0))


def test_datacheck_service_response_without_a_job_status_is_a_retryable_error(run, ensembl):
    ensembl.states = [{"status": "complete"}]
    ensembl.others["/jobs/1"] = [1]
    with pytest.raises(TryAgain, match="the datacheck service returned no status for its job 1"):
        ask(run, ensembl)


def test_a_long_error_message_is_truncated():
    assert clean_message("a\n  b" + "c" * 1000) == "a b" + "c" * 497 + "…"
    assert clean_message("at mysql://ada:p@ss/w0rd@db1:3306/x") == "at mysql://ada:***@db1:3306/x"


def test_resubmitting_to_an_ensembl_service_creates_a_new_job_even_if_the_first_attempt_fails(run, ensembl):
    assert ask(run, ensembl)["id"] == 1
    RemoteJob(run, "key").reset()

    def fail_the_submission() -> None:
        run.at = lambda: None
        ensembl.errors = [(502, "Bad Gateway")]

    run.at = fail_the_submission
    with pytest.raises(TryAgain):
        ask(run, ensembl)
    assert ask(run, ensembl)["id"] == 2


def test_remote_job_submission_fails_after_four_responses_with_status_500(run, ensembl):
    ensembl.errors = [(500, "KeyError"), (200, "[]")] * 4
    for _ in range(3):
        with pytest.raises(TryAgain):
            ask(run, ensembl)
    with pytest.raises(Failed, match=r"answered 500: KeyError \(4 attempts\)"):
        ask(run, ensembl)


@pytest.mark.slow
def test_polling_a_remote_job_fails_only_after_five_not_found_responses(run, ensembl):
    run.remember(key={"id": ensembl.post(REQUEST)["job_id"], "since": 2**40})
    ensembl.errors = [(404, '{"error": "DB error for job: 1"}')]
    with pytest.raises(TryAgain, match="DB error"):
        ask(run, ensembl)
    ensembl.errors = [(404, "not found")] * 4
    assert ask(run, ensembl)["status"] == "complete"
    ensembl.errors = [(404, "not found")] * 5
    with pytest.raises(Failed, match="not found"):
        ask(run, ensembl)


def test_database_uri_sent_to_a_remote_service_has_no_password():
    address = Address.of("mysql://ensrw:Secret@db1/genes")
    assert shared_uri(address) == "mysql://ensrw@db1:3306/genes"
    assert shared_uri(address.location, "ensro") == "mysql://ensro@db1:3306/"


def test_retry_needs_no_list_if_no_earlier_attempt_has_reached_the_service(run, ensembl):
    ensembl.list_status = 500
    RemoteJob(run, "key").reset()
    assert ask(run, ensembl)["id"] == 1


def ask_in_vain(run, ensembl, times, **options):
    for _ in range(times):
        with pytest.raises(TryAgain):
            ask(run, ensembl, **options)


@pytest.mark.parametrize("allows_duplicates", [True, False])
def test_retry_submits_a_new_job_although_the_list_keeps_failing(run, ensembl, allows_duplicates):
    ask(run, ensembl)
    RemoteJob(run, "key").reset()
    ensembl.list_status = 504
    ask_in_vain(run, ensembl, LIST_ERRORS_MAX, allows_duplicates=allows_duplicates)
    assert ask(run, ensembl, allows_duplicates=allows_duplicates)["id"] == 2


def test_job_whose_answer_was_lost_is_repeated_with_a_warning_if_the_list_keeps_failing(run, ensembl):
    ensembl.errors = [(0, "")]
    ensembl.list_status = 500
    ask_in_vain(run, ensembl, 1 + LIST_ERRORS_MAX)
    assert ask(run, ensembl)["id"] == 2
    assert run.messages[0].startswith("Job 2 may repeat one")


@pytest.mark.parametrize("outdated", [[], None])
def test_copy_whose_answer_was_lost_waits_for_the_list_instead_of_running_twice(run, ensembl, outdated):
    RemoteJob(run, "key").outdated_ids = outdated
    ensembl.shape = lambda body: {"input": body, "status": "running"}
    ensembl.errors = [(0, "")]
    ensembl.list_status = 500
    ask_in_vain(run, ensembl, 2 + LIST_ERRORS_MAX, allows_duplicates=False)
    ensembl.list_status = 200
    assert ask(run, ensembl, allows_duplicates=False)["id"] == 1


def ask_during_outage(run, times):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        ask_in_vain(run, SimpleNamespace(url=f"http://127.0.0.1:{closed.getsockname()[1]}"), times)


def test_copy_needs_no_list_if_its_request_never_reached_the_service(run, ensembl):
    ask_during_outage(run, 1)
    ensembl.list_status = 500
    assert ask(run, ensembl, allows_duplicates=False)["id"] == 1


def test_outage_does_not_use_up_the_attempts_to_find_a_job_whose_answer_was_lost(run, ensembl):
    ensembl.errors = [(0, "")]
    ask_in_vain(run, ensembl, 1)
    ask_during_outage(run, 1 + LIST_ERRORS_MAX)
    ensembl.list_status = 503
    ask_in_vain(run, ensembl, 1)
    ensembl.list_status = 200
    assert ask(run, ensembl)["id"] == 1


@pytest.mark.parametrize("list_status", [200, 500])
def test_rollback_neither_submits_a_job_nor_takes_an_outdated_one_nor_waits_for_the_list(run, ensembl, list_status):
    ask(run, ensembl)
    remote = RemoteJob(run, "key")
    remote.reset()
    remote.outdated_ids = [1]
    remote.was_requested = True
    ensembl.list_status = list_status
    service = Service("it", f"{ensembl.url}/jobs", allows_duplicates=False)
    with pytest.raises(Failed, match="lists no job"):
        run_remote_job(run, remote, service, REQUEST, bool, bool, SETTINGS, may_submit=False)
    assert ("may still run" in run.messages[-1]) is (list_status == 500)
