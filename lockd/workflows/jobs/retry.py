"""Which errors may pass by themselves, how they are told, and how long to wait before the next try."""

import errno
import http.client
import random
import ssl
import traceback

from sqlalchemy.exc import DBAPIError, InterfaceError, OperationalError
from sqlalchemy.exc import TimeoutError as PoolTimeout

from lockd.workflows.passwords import hidden
from lockd.workflows.steps import TryAgain
from lockd_client.errors import ClientClosed, InvalidArgument, LockdError, PermissionDenied

DELAY_MIN_S = 1.0
DELAY_MAX_S = 60.0
DOUBLINGS_MAX = 10
TEXT_MAX = 1000

_PASSES = (TryAgain, OSError, http.client.HTTPException, OperationalError, InterfaceError, PoolTimeout, LockdError)
_NEVER_PASSES = (InvalidArgument, ClientClosed)
_PERMANENT_ERRNOS = frozenset(
    {errno.E2BIG, errno.EACCES, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.ENOEXEC, errno.ENOTDIR}
)


def is_permanent(error: Exception) -> bool:
    """Returns True for a refusal by lockd or the operating system that another attempt would meet again."""
    if isinstance(error, PermissionDenied | InvalidArgument):
        return True
    # An SSLError keeps OpenSSL's own codes in errno.
    return isinstance(error, OSError) and not isinstance(error, ssl.SSLError) and error.errno in _PERMANENT_ERRNOS


def may_pass(error: Exception) -> bool:
    if isinstance(error, DBAPIError) and error.connection_invalidated:
        return True
    return isinstance(error, _PASSES) and not isinstance(error, _NEVER_PASSES)


def delay(tries: int) -> float:
    """Seconds before the next try: longer each time, and never the same for all that met the same trouble."""
    longest = min(DELAY_MAX_S, DELAY_MIN_S * 2 ** min(tries - 1, DOUBLINGS_MAX))
    return random.uniform(longest / 2, longest)


def told(error: Exception) -> str:
    """In one line, without passwords."""
    text = " ".join(str(getattr(error, "orig", None) or error).split()) or type(error).__name__
    return str(hidden(text))[:TEXT_MAX]


def place(error: Exception) -> str:
    """Where it was raised. The text of an error that nobody foresaw may hold anything, so that it is not told."""
    last = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__} in {last.name}, {last.filename}:{last.lineno}"
