"""Classifies errors as transient or permanent, describes them safely, and computes the delay before a retry."""

import errno
import http.client
import random
import ssl
import traceback

from sqlalchemy.exc import DBAPIError, InterfaceError, OperationalError
from sqlalchemy.exc import TimeoutError as PoolTimeout

from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import TryAgain
from lockd_client.errors import ClientClosed, InvalidArgument, LockdError, PermissionDenied

DELAY_MIN_S = 1.0
DELAY_MAX_S = 60.0
DOUBLINGS_MAX = 10
TEXT_MAX = 1000

_TRANSIENT = (TryAgain, OSError, http.client.HTTPException, OperationalError, InterfaceError, PoolTimeout, LockdError)
_NOT_TRANSIENT = (InvalidArgument, ClientClosed)
_PERMANENT_ERRNOS = frozenset(
    {errno.E2BIG, errno.EACCES, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.ENOEXEC, errno.ENOTDIR}
)


def is_permanent(error: Exception) -> bool:
    """Returns True for a refusal by lockd or the operating system that another attempt would meet again."""
    if isinstance(error, PermissionDenied | InvalidArgument):
        return True
    # An SSLError keeps OpenSSL's own codes in errno.
    return isinstance(error, OSError) and not isinstance(error, ssl.SSLError) and error.errno in _PERMANENT_ERRNOS


def is_transient(error: Exception) -> bool:
    """Returns True if the error may go away by itself, so that the step should be retried."""
    if isinstance(error, DBAPIError) and error.connection_invalidated:
        return True
    return isinstance(error, _TRANSIENT) and not isinstance(error, _NOT_TRANSIENT)


def backoff_delay(tries: int) -> float:
    """Returns the seconds to wait after `tries` failed attempts, using exponential backoff with jitter."""
    longest = min(DELAY_MAX_S, DELAY_MIN_S * 2 ** min(tries - 1, DOUBLINGS_MAX))
    return random.uniform(longest / 2, longest)


def describe_error(error: Exception) -> str:
    """Returns an error's message on one line, with passwords masked."""
    text = " ".join(str(getattr(error, "orig", None) or error).split()) or type(error).__name__
    return str(mask_passwords(text))[:TEXT_MAX]


def error_location(error: Exception) -> str:
    """Returns an error's type and where it was raised. The message is left out, because it may contain secrets."""
    last = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__} in {last.name}, {last.filename}:{last.lineno}"
