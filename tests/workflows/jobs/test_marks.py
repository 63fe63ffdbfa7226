"""Tests the marks that jobs leave for older ones, on each kind of job database."""

from dataclasses import replace

from lockd.workflows.jobs import Submission, marks
from lockd.workflows.jobs.tables import ID_MAX
from lockd.workflows.steps import Mark

MARK = Mark("s" * 32, "a note " * 18 + "..")


def test_job_sees_the_marks_of_newer_jobs_until_they_are_removed(jobs):
    first, second, third, fourth = jobs.submit_all("handover", [Submission({}, id=id * ID_MAX) for id in "abcd"])
    with jobs.database.writing() as connection:
        for job in (first, second, third, fourth, fourth):
            marks.put(connection, job, "copy", MARK)
    jobs.delete("handover", fourth.id)
    with jobs.database.writing() as connection:
        assert marks.newer_than(connection, second, MARK.subject) == [(fourth.id, MARK), (third.id, MARK)]
        assert marks.newer_than(connection, second, "s") == []
        with_reused_number = replace(second, created=fourth.created + 1)
        assert marks.newer_than(connection, with_reused_number, MARK.subject) == [(third.id, MARK)]
        marks.put(connection, third, "copy", None)
        assert marks.newer_than(connection, second, MARK.subject) == [(fourth.id, MARK)]
        assert marks.unmarked(connection, "handover") == []
