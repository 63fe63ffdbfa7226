"""Parses the file of `lockd handover bulk`: plain lines, JSON, or a table saved from a spreadsheet."""

import csv
import difflib
import json
import re
from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from typing import Any

from lockd_client._config.files import TOO_DEEP

LINES_MAX = 100_000
FIELDS = ("src_uri", "tgt_uri", "contact", "comment")

Entry = tuple[int, dict[str, str]]
"""An entry is a line number and the fields of the handover that starts on that line."""

_ALIASES = {"source": "src_uri", "target": "tgt_uri", "srcuri": "src_uri", "tgturi": "tgt_uri"}
_DELIMITERS = "\t;,"
_INVISIBLE = "\ufeff\u200b"  # These also end up inside a line or a quoted cell, where decoding leaves them.
_SKIPPED = re.compile(rf"(?:[\s,;{_INVISIBLE}]+|\"\"|(?:#|//|```).*|sep=.(?=\n))*")
_URI_AND_SEPARATOR = re.compile(
    r"(.*?/\w*(?:core|rnaseq|cdna|otherfeatures|variation|funcgen|compara|ancestral)\w*_\d+(?:\.\w+)?(?:\?[^\s,;]*)?)"
    r"([\s,;]|$)"
)
_DATABASE_URI = re.compile(r"(?:mysql|mariadb|sqlite)[+\w]*://\S*", re.IGNORECASE)
_NAMES_A_DATABASE = re.compile(r"(?i)(?:mysql|mariadb|sqlite)\S*/|_[a-z]+_\d")  # also if its URI is mistyped
_UNSENDABLE = re.compile("[\ud800-\udfff]")
_USE_A_HEADER = f"to give a target or a contact, start the file with a header row of {', '.join(FIELDS)}"


class BadLine(ValueError):
    """Reports a line that cannot be parsed. The message never quotes a value, because it may contain a password."""


def entries(text: str, note: Callable[[str], None] = lambda _message: None) -> Iterator[Entry]:
    """Yields the handovers in the text of a bulk file, which must have Unix line endings.

    A line that cannot be parsed raises `BadLine`. `note` is told of each title row and column that is skipped.
    """
    if text.count("\n") > LINES_MAX:
        raise BadLine(f"the file has more than the limit of {LINES_MAX} lines")
    return _Parser(text, note).entries()


class _Parser:
    """Parses a bulk file, and tracks the position and the line number in its text."""

    def __init__(self, text: str, note: Callable[[str], None]) -> None:
        self._text, self._note = text, note
        self._position = 0
        self._number = 1
        self._columns: list[str] = []  # from the header row, if there is one; empty for an extra column
        self._delimiter = ","

    def entries(self) -> Iterator[Entry]:
        self._skip_titles()
        while line := self._next_line():
            number = self._number
            if line.lstrip().startswith(("{", "[")):
                found = self._json(line)
            elif self._read_header(line):
                found = []
            else:
                found = [self._table_row() if self._columns else self._plain(line)]
            for fields in found:
                yield number, fields

    def _skip_titles(self) -> None:
        """Skips the lines above the header row or the first URI. A line that may be a handover is never a title."""
        above = list(takewhile(lambda line: not _DATABASE_URI.search(line), self._lines(0)))
        header = min((number for number, line in enumerate(above, 1) if _header_cells(line)), default=0)
        if not header and not _DATABASE_URI.search(self._text):
            return
        while (line := self._next_line()) and self._number < (header or len(above) + 1):
            if line.startswith(("{", "[")) or (not header and ("://" in line or _NAMES_A_DATABASE.search(line))):
                return
            self._note(f"line {self._number} is taken for a title, and skipped")
            self._advance(self._position + len(line))

    def _next_line(self) -> str:
        """Skips comments, code fences and empty rows, and returns the next line without consuming it."""
        skipped = _SKIPPED.match(self._text, self._position)
        assert skipped is not None
        if skipped.end() == len(self._text):
            return ""
        # Empty cells at the start of a row are significant in a table.
        start = self._text.rfind("\n", 0, skipped.end()) + 1 if self._columns else skipped.end()
        self._advance(max(start, self._position))
        return next(self._lines(self._position)).rstrip("\n")

    def _lines(self, position: int) -> Iterator[str]:
        """Yields the lines from `position` on. Unlike str.splitlines(), this does not split a comment at U+2028."""
        while position < len(self._text):
            end = self._text.find("\n", position) + 1 or len(self._text)
            yield self._text[position:end]
            position = end

    def _advance(self, position: int) -> None:
        self._number += self._text.count("\n", self._position, position)
        self._position = position

    def _bad(self, problem: str) -> BadLine:
        return BadLine(f"line {self._number}{problem}")

    def _json(self, line: str) -> list[dict[str, str]]:
        """Parses a JSON object or an array of objects, which may span several lines."""
        start = self._position + len(line) - len(line.lstrip())
        decoder = json.JSONDecoder(object_pairs_hook=self._object, parse_int=float)  # int() raises for many digits.
        try:
            value, end = decoder.raw_decode(self._text, start)
        except json.JSONDecodeError as error:
            raise self._bad(f" is not valid JSON ({error.msg} at {error.lineno}:{error.colno})") from None
        except RecursionError:
            raise self._bad(f" {TOO_DEEP}") from None
        objects = value if isinstance(value, list) else [value]
        if not all(isinstance(each, dict) for each in objects):
            raise self._bad(": the array must contain objects, each with a src_uri")
        self._advance(end)
        return objects

    def _object(self, pairs: Sequence[tuple[str, Any]]) -> dict[str, str]:
        names = self._field_names([name for name, _ in pairs])
        for name, (_, value) in zip(names, pairs, strict=True):
            if value is not None and (not isinstance(value, str) or _UNSENDABLE.search(value)):
                raise self._bad(f": {name} is not a valid string")
        return {name: value for name, (_, value) in zip(names, pairs, strict=True) if value is not None}

    def _field_names(self, written: Sequence[str]) -> list[str]:
        names = list(map(_field_name, written))
        for name, original in zip(names, written, strict=True):
            if name not in FIELDS:
                raise self._bad(f": {_shown(original)} is not a handover field; the fields are {', '.join(FIELDS)}")
            if names.count(name) > 1:
                raise self._bad(f": {name} is given twice")
        return names

    def _read_header(self, line: str) -> bool:
        """Consumes the line if it is a table's header row, and returns whether it was."""
        start = self._text.rfind("\n", 0, self._position) + 1  # The first columns may have no names.
        whole = self._text[start : self._position] + line
        if not (cells := _header_cells(whole)):
            return False
        names = list(map(_field_name, cells))
        absent = [name for name in (*FIELDS, *_ALIASES) if _field_name(name) not in names]
        # A name that resembles an absent field is a typing error, which _field_names() reports.
        extra = [
            cell
            for cell, name in zip(cells, names, strict=True)
            if name not in FIELDS and not difflib.get_close_matches(name, absent, cutoff=0.8)
        ]
        self._field_names([cell for cell in cells if cell not in extra])
        if any(extra):
            self._note(f"line {self._number}: these columns are ignored: {', '.join(map(_shown, filter(None, extra)))}")
        self._columns, self._delimiter = [name if name in FIELDS else "" for name in names], _delimiter_of(whole)
        self._advance(self._position + len(line))
        return True

    def _table_row(self) -> dict[str, str]:
        too_many = self._bad(f" has more cells than the header; put quotes around a cell with {self._delimiter!r}")
        stray_uri = self._bad(" has a URI in a column that would be ignored; name it tgt_uri, or remove it")
        cells = self._cells(self._delimiter)
        if len(cells) > len(self._columns):
            raise too_many
        row = list(zip(self._columns, cells, strict=False))
        if "tgt_uri" not in self._columns and any(not name and _DATABASE_URI.match(cell) for name, cell in row):
            raise stray_uri
        return {name: cell for name, cell in row if name and cell}

    def _plain(self, line: str) -> dict[str, str]:
        """Reads a URI and an optional comment, separated by white space, a comma or a semicolon."""
        ambiguous = self._bad(f" has more than a URI and a comment; {_USE_A_HEADER}")
        if line.startswith('"'):
            delimiter = line[1:].partition('"')[2][:1]
            cells = self._cells(delimiter if delimiter and delimiter in _DELIMITERS else " ")
        elif not (found := _URI_AND_SEPARATOR.match(line)):
            cells = line.strip().split(maxsplit=1)
            self._advance(self._position + len(line))
        elif found[2] and found[2] in _DELIMITERS:
            self._advance(self._position + found.end())
            rest = line[found.end() :].lstrip(found[2])
            self._advance(self._position + len(line) - found.end() - len(rest))
            cells = [found[1], *(self._cells(found[2]) if rest else ())]
        else:
            cells = [found[1], line[found.end() :].strip()]
            self._advance(self._position + len(line))
        uri, comment = [*cells, "", ""][:2]
        if len(cells) > 2 or _DATABASE_URI.fullmatch(comment):
            raise ambiguous
        return {"src_uri": uri, **({"comment": comment} if comment else {})}

    def _cells(self, delimiter: str) -> list[str]:
        """Consumes one row, whose quoted cells may span lines, and returns its cells without empty ones at the end."""
        consumed: list[str] = []

        def lines() -> Iterator[str]:
            for line in self._lines(self._position):
                consumed.append(line)
                yield line

        try:
            row = next(csv.reader(lines(), delimiter=delimiter, skipinitialspace=True, strict=True))
        except csv.Error:
            raise self._bad(" has a quote that is not closed at the end of its cell") from None
        self._advance(self._position + sum(map(len, consumed)))
        cells = [cell.strip().strip(_INVISIBLE) for cell in row]
        while cells and not cells[-1]:
            cells.pop()
        return cells


def _delimiter_of(header: str) -> str:
    unquoted = re.sub(r'"[^"]*"', "", header)
    return next((each for each in _DELIMITERS if each in unquoted), ",")


def _header_cells(line: str) -> list[str]:
    """Returns the cells of a header row, or an empty list for any other line."""
    if "://" in line or line.lstrip().startswith(("#", "//")):
        return []
    delimiter = _delimiter_of(line)
    try:
        row = next(csv.reader([line.rstrip(f" \n{delimiter}")], delimiter=delimiter, skipinitialspace=True))
    except csv.Error:
        return []
    cells = [cell.strip().strip("\"'") for cell in row]
    return cells if "src_uri" in map(_field_name, cells) else []


def _shown(name: str) -> str:
    return name if re.fullmatch(r"[\w .,?()-]{1,40}", name) else "one of the names"


def _field_name(written: str) -> str:
    name = re.sub(r"[ -]", "_", written.strip().strip(_INVISIBLE).lower())
    return _ALIASES.get(name, name)
