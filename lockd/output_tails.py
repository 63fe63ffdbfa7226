"""Cuts a command's output down to its end, so that no part of a password shows at either cut."""

import json
import os
import re
from collections.abc import Collection
from typing import Final

from lockd.known_secrets import mask_known
from lockd.passwords import HOST, MASK, NO_PASSWORD, USER, mask_text
from lockd.supervision import runner

COLLECTED_MAX: Final = runner.OUTPUT_MAX
"""Whoever reads a command's output must pass this many bytes of its end to `safe_tail()`, or all if there are fewer."""
OUTPUT_MAX: Final = 64 * 1024
"""At most this many of those bytes can be shown."""

_KILLED: Final = (124, *range(129, 160))  # `timeout` and shells exit with these if their own command was killed.
_ENDS_USER = re.compile(rf"@{HOST}(?:[/?\s]|:\d)")
_SEPARATOR = re.compile("[:=]")


def was_killed(status: int) -> bool:
    """Returns whether an exit status says that a command was killed, and so may not have finished writing."""
    return status < 0 or status in _KILLED


def safe_tail(
    text: str,
    size_max: int,
    passwords: Collection[str] = (),
    *,
    is_cut: bool,
    has_succeeded: bool = False,
    epilogue: str = "",
    interruption: re.Pattern[str] | None = None,
) -> str:
    """Returns the last `size_max` bytes of an output, with no part of a password at either end.

    `passwords` are known to be secret wherever they occur. `is_cut` says that the command had not finished writing.
    If it had, and it `has_succeeded`, its last line is whole even without a line end. `epilogue` is what another
    process has written after it, and `interruption` matches where that process has written into an unfinished line.

    The caller must apply mask_text(), but the result is never cut inside a password that this recognizes.
    """
    size = len((text + epilogue).encode())
    parts = interruption.split(text) if interruption and is_cut else [text]
    text = "".join(mask_known(part, passwords, is_cut=is_cut) for part in parts)
    if is_cut or not has_succeeded:
        text = mask_unfinished(text, is_cut=is_cut)
    if epilogue:
        text += ("\n" if text and not text.endswith("\n") else "") + mask_known(epilogue, passwords, is_cut=False)
    if max(size, len(text.encode())) <= size_max:
        return text
    # The output was collected without masking, so its extra bytes may begin inside a password.
    longest = max((len(os.fsencode(password)) for password in passwords), default=0)
    margin = max(COLLECTED_MAX - OUTPUT_MAX, longest) if size >= COLLECTED_MAX else 0
    return mask_text(text).encode()[margin:][-size_max:].decode(errors="ignore")


def mask_unfinished(text: str, *, is_cut: bool) -> str:
    """Masks the start of a password whose end is missing from the text, so that mask_text() cannot recognize it.

    `is_cut` says that the text is likely to stop in the middle of a line. Every password follows a colon or an equals
    sign, so the last line is then shown only up to the first of those. Otherwise only an unfinished URL is masked.
    A last line that is a whole JSON object or array was not cut, so it is kept.
    """
    last_line = max(text.rfind("\n"), text.rfind("\r")) + 1
    if _is_json(text[last_line:]):
        return mask_unfinished(text[:last_line], is_cut=is_cut) + text[last_line:]
    if is_cut and (separator := _SEPARATOR.search(text, last_line)):
        return mask_unfinished(text[: separator.start()], is_cut=True) + separator[0]
    # If two streams share a pipe, whole lines of one can follow the unfinished line of the other.
    user = USER.match(text, max(text.rfind("://"), 0 if is_cut else last_line))
    if not user or " " in user[1] or NO_PASSWORD.match(text, user.end()) or _ENDS_USER.search(text, user.end()):
        return text
    _, newline, later_lines = text[user.end() : last_line].partition("\n")
    return text[: user.end()] + MASK + newline + later_lines


def _is_json(text: str) -> bool:
    try:
        return isinstance(json.loads(text), dict | list)
    except ValueError, RecursionError:
        return False
