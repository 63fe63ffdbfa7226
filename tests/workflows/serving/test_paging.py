"""Tests how many stored jobs are loaded to fill a page."""

from unittest.mock import Mock

from google.protobuf.wrappers_pb2 import BytesValue

from lockd.workflows.jobs import Page
from lockd.workflows.serving.paging import PAGE_BYTES, PageBuilder


def test_page_that_one_large_job_fills_does_not_load_a_whole_batch():
    limits = []

    def load(before, limit):
        limits.append(limit)
        jobs = tuple(Mock(number=before - step) for step in range(1, limit + 1))
        return Page(jobs, before=jobs[-1].number)

    page = PageBuilder[BytesValue](100)
    assert page.fill(load, 1000, lambda _job: BytesValue(value=bytes(PAGE_BYTES))) == 999
    assert (len(page.messages), limits) == (1, [2])
