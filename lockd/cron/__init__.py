"""This package implements `lockd cron`, which reads a crontab and starts each line through `lockd run` when it is due.

`lockd run` keeps all the rules about locks, run records and supervision. The scheduler never connects to the cluster.
"""
