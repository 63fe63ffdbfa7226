"""Warns of a redirection that the shell applies outside the lock, and that empties a file even if a run is skipped."""

import fcntl
import os
import stat
import sys

from lockd.run.messages import Console

_ADVICE = "Put the redirection under the lock, as in -c 'COMMAND > FILE', or append with >>."


def warn_before_run(console: Console) -> None:
    """Warns if the standard output of a job that is started again and again is a file that each start empties."""
    if _overwritten_file():
        problem = "the output goes to a file that the shell empties at every start, even if the job is then skipped"
        console.print(f"lockd: warning: {problem}. {_ADVICE}")


def warn_after_skip(console: Console) -> None:
    """Warns if the standard output of a skipped command is a file that was left empty."""
    file = _overwritten_file()
    if file and not file.st_size:
        console.print(f"lockd: warning: the command was skipped, but the shell has emptied its output file. {_ADVICE}")


def _overwritten_file() -> os.stat_result | None:
    """Returns the status of stdout if it is a regular file, unless it is a log: appended to, or shared with stderr."""
    if sys.stdout is None or sys.stderr is None:
        return None
    try:
        output, errors = os.fstat(sys.stdout.fileno()), os.fstat(sys.stderr.fileno())
        is_log = fcntl.fcntl(sys.stdout, fcntl.F_GETFL) & os.O_APPEND or os.path.samestat(output, errors)
    except OSError:
        return None
    return output if stat.S_ISREG(output.st_mode) and not is_log else None
