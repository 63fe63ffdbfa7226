"""Tests that a report is not lost if the connection fails while it is being sent."""

import pytest

from lockd.workflows.jobs import Jobs, Level, Submission
from lockd.workflows.jobs.claims import Claim, NewReport
from tests.support.eventually import eventually
from tests.workflows.reports.mailbox import Mailbox
from tests.workflows.reports.queues import sending, waiting

ADA = "ada@example.org"


@pytest.mark.slow
def test_report_is_sent_again_after_the_server_has_ended_the_session(database):
    job = Jobs(database).submit("handover", Submission({}, {"contact": ADA}))
    with Mailbox() as mailbox, sending(database, smtp_server=mailbox.address, mail_from="lockd@example.org") as reports:
        mailbox.refusals["RCPT", ADA] = "421 shutting down"
        claim = Claim(database, job.number, 1)
        claim.take(0)
        claim.write({"state": "FAILED"}, [reports.prepare(job, NewReport(Level.ERROR, "failed"))])
        eventually(lambda: mailbox.commands.count("RCPT") > 1 or not waiting(database))
        assert waiting(database) == 1

        mailbox.refusals.clear()
        eventually(lambda: not waiting(database))
    assert mailbox.recipients == [ADA]
