"""This package runs a command under a lock, for `lockd run` and for the jobs of `lockd cron`.

Start reading at `execution.py`. `options.py` has what the user can choose, and `outcome.py` decides how a run ends.
The processes that keep the command from outliving its lock are in `lockd.supervision`.
"""
