"""Tests which of the event service's jobs a handover remembers for its page."""

import pytest

from lockd.workflows.databases.announcements import Event
from lockd.workflows.handover.steps.announce import _jobs_in

EVENT = Event("new_assembly", "mus", "1-0", "sqlite:////mus_core_100_1.db")


def test_link_to_a_job_has_no_credentials_and_a_service_without_pages_gets_none():
    answer = {"processes": [{"process": "ours", "page": "ui/job?id=1"}, {"process": "ensembl", "job": 2}]}
    jobs = _jobs_in(answer, EVENT, "https://ann:S3cret@events.example/prefix")
    assert [job["url"] for job in jobs] == ["https://events.example/prefix/ui/job?id=1", ""]


def test_link_to_a_job_keeps_the_event_services_public_url():
    page = "https://locks.example/event/ui/job?id=1"
    (job,) = _jobs_in({"processes": [{"process": "ours", "page": page}]}, EVENT, "http://127.0.0.1:2191")
    assert job["url"] == page


@pytest.mark.parametrize("answer", ["ok", [], {}, {"processes": 3}, {"processes": ["dump_dna"]}])
def test_unexpected_answer_of_the_event_service_names_no_jobs(answer):
    assert list(_jobs_in(answer, EVENT, "http://events.example")) == []
