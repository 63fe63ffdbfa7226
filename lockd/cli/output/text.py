"""Formats durations, times, tables and shell arguments. Nothing in this module does I/O."""

import math
import re
import time
import unicodedata
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from operator import itemgetter

from lockd.wording import counted as counted
from lockd.wording import duration as duration
from lockd.wording import shell_word as shell_word
from lockd.wording import timestamp as timestamp

CUT = "…"
"""The character that replaces the middle of a value that was shortened."""

_TRAILING_COMMAND = re.compile(r"(?<=:)(?<!^lockd:) (?=lockd )")
_WORD = re.compile(r"(?:`[^`]*`|[^ ])+")  # A command in backticks counts as one word.
_NO_WIDTH = ("Mn", "Me", "Cf")
_GAP = "  "  # between two columns
_MIN_CELL_WIDTH = 10
"""A cell is never shortened to fewer than this many terminal columns."""


def since(age: float) -> str:
    """Formats the local time `age` seconds ago, as `14:05 CET`, or as `16 Dec 14:05 CET` if that is another day."""
    today = datetime.now().astimezone()
    then = today - timedelta(seconds=age)
    return f"{then:%H:%M %Z}" if then.date() == today.date() else f"{then.day} {then:%b %H:%M %Z}"


def local_time(moment: float) -> str:
    """Formats a Unix time as a local time of day, with the date if it is not today."""
    then, today = time.localtime(moment), time.localtime()
    return time.strftime("%H:%M:%S" if then[:3] == today[:3] else "%d %b %H:%M:%S", then)


def _character_width(character: str) -> int:
    if unicodedata.category(character) in _NO_WIDTH:
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1


def columns(text: str) -> int:
    """Returns the number of terminal columns that a string occupies."""
    return len(text) if text.isascii() else sum(map(_character_width, text))


def shortened(text: str, width: int) -> str:
    """Shortens a string to `width` columns. It cuts the middle, because names and owners differ at their ends."""
    if columns(text) <= width:
        return text
    tail = (width - 1) // 2
    return _head(text, width - 1 - tail) + CUT + _head(text[::-1], tail)[::-1]


def _head(characters: Iterable[str], width: int) -> str:
    """Returns the leading characters that fit in `width` columns."""
    kept = ""
    for each in characters:
        width -= _character_width(each)
        if width < 0:
            break
        kept += each
    return kept


def aligned(
    headings: Sequence[str],
    rows: Sequence[Sequence[str]],
    width: float = math.inf,
    *,
    flexible: Sequence[str] = (),
    spare: Sequence[str] = (),
    last_resort: Sequence[str] = (),
) -> list[str]:
    """Formats a table with one line for each row. Columns that are empty in every row are left out.

    If the table is wider than `width`, the columns in `spare` are dropped, in that order. Then the cells of the columns
    in `flexible` are shortened, and then the columns in `last_resort` are dropped. If it still does not fit, each row
    becomes a block of lines.
    """
    table = [[heading, *map(itemgetter(index), rows)] for index, heading in enumerate(headings)]
    table = [column for column in table if any(column[1:]) or not rows]
    kept, widths = [column[0] for column in table], list(map(_widest, table))
    for heading in spare:
        if _total(widths) > width and heading in kept:
            index = kept.index(heading)
            del table[index], kept[index], widths[index]
    if _total(widths) > width:
        _squeeze(widths, [kept.index(heading) for heading in flexible if heading in kept], width)
    if _total(widths) > width:
        squeezed = dict(zip(kept, widths, strict=True))
        for count, heading in enumerate(last_resort, 1):
            squeezed.pop(heading, None)
            if _total(list(squeezed.values())) <= width:
                return aligned(headings, rows, width, flexible=flexible, spare=(*spare, *last_resort[:count]))
        return _blocks(kept, list(zip(*table, strict=True))[1:])
    return [_GAP.join(line).rstrip() for line in zip(*map(_filled, table, widths, strict=True), strict=True)]


def _widest(cells: Sequence[str]) -> int:
    return max(map(len if all(map(str.isascii, cells)) else columns, cells))


def _filled(cells: Sequence[str], width: int) -> list[str]:
    """Pads or shortens each cell to exactly `width` columns."""
    return [
        cell.ljust(width)
        if cell.isascii() and len(cell) <= width
        else (short := shortened(cell, width)) + " " * (width - columns(short))
        for cell in cells
    ]


def _total(widths: Sequence[int]) -> int:
    return sum(widths) + len(_GAP) * (len(widths) - 1)


def _squeeze(widths: list[int], indexes: Sequence[int], width: float) -> None:
    """Narrows the columns at `indexes` in place, widest first, until the table fits.

    The first of them stays twice as wide as the others.
    """
    while _total(widths) > width:
        weights = {
            index: widths[index] * (1 if index == indexes[0] else 2)
            for index in indexes
            if widths[index] > _MIN_CELL_WIDTH
        }
        if not weights:
            return
        widths[max(weights, key=weights.__getitem__)] -= 1


def _blocks(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Formats a table as one `HEADING  value` line for each cell, with an empty line between rows."""
    side = max(map(columns, headings))
    lines: list[str] = []
    for row in rows:
        lines += [f"{heading:{side}}{_GAP}{cell}" for heading, cell in zip(headings, row, strict=True) if cell] + [""]
    return lines[:-1]


def wrapped(line: str, width: float) -> list[str]:
    """Breaks a line between words to fit in `width` columns. Continuation lines are indented by two more spaces.

    Commands are never broken, so that they can be copied. One that ends a long line, after a colon, gets a line of its
    own.
    """
    if columns(line) <= width or line.lstrip().startswith(("lockd ", "export ")):
        return [line]
    text, *command = _TRAILING_COMMAND.split(line, maxsplit=1)
    indent = " " * (len(text) - len(text.lstrip(" ")))
    first, *words = _WORD.findall(text) or [""]
    lines = [indent + first]
    for word in words:
        if columns(f"{lines[-1]} {word}") > width:
            lines.append(f"{indent}  {word}")
        else:
            lines[-1] += f" {word}"
    return [*lines, *(f"{indent}  {each}" for each in command)]
