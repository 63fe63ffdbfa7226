"""Defines the marks by which the hosts of a scheduled job can be told from the one that does its work."""

SCHEDULER_AGENT = "lockd-cron/"
"""`lockd cron` begins its agent with this. It only wins a lock in order to pass it to a process that it starts."""

RUN_BY_ANOTHER = ("done", "attempts exhausted", "run cancelled", "job paused")
"""A wait ends for one of these reasons if another host has run the work, or if nobody may run it."""
