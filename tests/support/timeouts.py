"""Provides `asyncio.timeout()` to the client's tests. On Python 3.10, it is the backport that redis-py installs."""

import asyncio
from importlib import import_module

timeout = getattr(asyncio, "timeout", None) or import_module("async_timeout").timeout
