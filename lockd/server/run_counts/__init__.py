"""Works out what became of the recent runs of scheduled jobs, from their schedules and their run records.

`counter.py` decides how far back the records tell, and counts them. A run that no host has started has no record, so
`cron_gaps.py` and `period_gaps.py` look for those in between. Nothing here changes the state or reads a clock.

All times are in milliseconds. A *moment* is a Unix time, and a *local time* is a moment plus its zone's *offset*.
"""
