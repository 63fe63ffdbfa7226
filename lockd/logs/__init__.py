"""This package writes the log of a node, a workflow service or a scheduler, without ever blocking its caller.

    setup        formats the lines of structlog and of the standard library's loggers
    writer       queues the lines, and writes them from a thread of its own
    streams      diverts stdout and stderr into that queue
    rate_limit   limits the warnings that anyone can cause

This module imports none of them, because `lockd run` needs `writer` and should not spend time on loading structlog.
"""
