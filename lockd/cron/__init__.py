"""This package implements `lockd cron`, which runs each line of a crontab on one of several hosts.

    scheduler        scheduler.py decides what is due, and turn.py waits for each job's lock
    └─ fork server   spawning.py
       └─ run        a `lockd run` for each job that this host has won, followed by job_run.py

In the background, declaring.py updates the cluster's list of jobs, and keeping.py sends the output of failures.

A run takes its lock over from the scheduler, so all the rules for supervising a command stay in `lockd.run`.
"""
