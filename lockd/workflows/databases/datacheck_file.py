"""Reads and validates the YAML file that defines lockd's own datachecks. For example:

    - name: GenesHaveTranscripts
      groups: [core, corelike]
      expects: every gene has a transcript
      no_rows: SELECT gene_id FROM gene LEFT JOIN transcript USING (gene_id) WHERE transcript_id IS NULL
    - name: HasGenes
      groups: [core]
      expects: there are genes
      value: SELECT COUNT(*) FROM gene
      at_least: 1
    - name: NamesAreKnown
      expects: all names are in the register
      command: [./check_names.py, --strict]
      seconds: 600

docs/workflows/handover.md describes the fields.
"""

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from lockd.workflows.shell_syntax import unexpanded
from lockd.workflows.steps import Failed
from lockd_client._config import files
from lockd_client._config.strict_yaml import as_number, load

SECONDS = 3600.0
SECONDS_MAX = 7 * 86_400.0

GROUPS = ("core", "corelike", "rnaseq", "cdna", "otherfeatures", "variation", "funcgen", "compara", "ancestral")
"""The database types, and `corelike`, which stands for rnaseq, cdna and otherfeatures."""

_KINDS = ("no_rows", "value", "command")
_COMPARISONS = ("equals", "at_least", "at_most")
_FIELDS = ("name", "groups", "expects", "seconds", *_KINDS, *_COMPARISONS)
_NAME_OR_COMMENT = r"`[^`]*`|/\*(?s:.*?)\*/|(?P<to_line_end>(--|#).*)"
_SQL_DIALECTS = (  # A backslash escapes a quote in MySQL, but not in SQLite.
    re.compile(rf"""'[^']*'|"[^"]*"|{_NAME_OR_COMMENT}"""),
    re.compile(rf"""'(\\.|[^'\\])*'|"(\\.|[^"\\])*"|{_NAME_OR_COMMENT}"""),
)


class BadDatachecks(Failed, ValueError):
    """The datacheck file is invalid. The message names the file, the datacheck and the field."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Datacheck:
    """One datacheck, which has exactly one of `no_rows`, `value` and `command`.

    It applies to all databases if `groups` is empty. `folder` is the directory of the file that defines it.
    """

    name: str
    expects: str
    groups: tuple[str, ...] = ()
    no_rows: str = ""
    value: str = ""
    equals: str | None = None
    at_least: float | None = None
    at_most: float | None = None
    command: tuple[str, ...] = ()
    seconds: float = SECONDS
    folder: Path = Path()

    def applies_to(self, groups: Collection[str]) -> bool:
        """Returns True if the datacheck is for all databases, or for one of these groups."""
        return not self.groups or not set(self.groups).isdisjoint(groups)


def read(path: str | Path) -> tuple[Datacheck, ...]:
    """Returns the datachecks in a file. Raises BadDatachecks if the file is unreadable or invalid."""
    path = Path(path)
    try:
        return _parse(path.absolute(), files.read(path))
    except OSError as error:
        raise BadDatachecks(f"datachecks cannot be read: {path}: {error.strerror}") from None
    except files.BadFile as error:
        raise BadDatachecks(f"{path}: {error}") from None


@lru_cache(maxsize=1)
def _parse(path: Path, content: bytes) -> tuple[Datacheck, ...]:
    """Parses each version of the file only once, since it is read before every search for jobs."""
    written = files.text(content)
    found = load(written)
    if not isinstance(found, list) or not found:
        raise BadDatachecks(f"{path} must be a list of datachecks, each beginning with - name: …")
    checks = tuple(_Reader(path, written, position, each).datacheck() for position, each in enumerate(found, 1))
    for name, count in Counter(check.name for check in checks).items():
        if count > 1:
            raise BadDatachecks(f"{path}: there are {count} datachecks called {name}")
    return checks


class _Reader:
    """Validates one entry of the datacheck file and converts it to a Datacheck."""

    def __init__(self, path: Path, written: str, position: int, given: Any) -> None:
        self._path = path
        self._written = written
        self._given: Mapping[str, Any] = given if isinstance(given, dict) else {}
        self._label = str(self._given.get("name") or f"number {position}")

    def datacheck(self) -> Datacheck:
        if unknown := [name for name in self._given if name not in _FIELDS]:
            raise self._bad(f"{unknown[0]} is not a field; the fields are {', '.join(_FIELDS)}")
        kinds = [kind for kind in _KINDS if kind in self._given]
        if len(kinds) != 1:
            raise self._bad(f"it must have exactly one of {', '.join(_KINDS)}, but has {' and '.join(kinds) or 'none'}")
        comparisons = [comparison for comparison in _COMPARISONS if comparison in self._given]
        if bool(comparisons) != (kinds == ["value"]):
            raise self._bad(f"value requires at least one of {', '.join(_COMPARISONS)}, and these require value")
        least, most = self._number("at_least"), self._number("at_most")
        if least is not None and most is not None and least > most:
            raise self._bad("at_least is greater than at_most, so no value can pass")
        return Datacheck(
            name=self._text("name"),
            expects=self._text("expects").rstrip("."),
            groups=self._groups(),
            no_rows=self._query("no_rows"),
            value=self._query("value"),
            equals=self._text("equals") if "equals" in self._given else None,
            at_least=least,
            at_most=most,
            command=self._command(),
            seconds=self._seconds(),
            folder=self._path.absolute().parent,
        )

    def _text(self, field: str, default: str | None = None) -> str:
        value = self._given.get(field, default)
        if field not in self._given and default == "":
            return ""
        if not isinstance(value, str) or not value.strip():
            raise self._bad(f"{field} is {'missing' if field not in self._given else 'not a string, or empty'}")
        return re.sub(r"\s+", " ", value).strip() if field == "expects" else value.strip()

    def _query(self, field: str) -> str:
        """Returns a query, unless one of its comments would hide a part of it that was not written as a comment."""
        query = self._text(field, "")
        for token in (token for dialect in _SQL_DIALECTS for token in dialect.finditer(query)):
            if (token["to_line_end"] or "") not in self._written:
                raise self._bad(
                    f"YAML joins the lines of {field}, so a comment would hide the rest of the query; "
                    f"write `{field}: |`, and the query without quotes on the lines below"
                )
        return query

    def _list(self, field: str) -> tuple[str, ...]:
        value = self._given.get(field, ())
        if isinstance(value, str) and field == "groups":
            value = value.split(",")
        if (
            not isinstance(value, Sequence)
            or isinstance(value, str)
            or not all(isinstance(each, str) for each in value)
        ):
            example = "core, variation" if field == "groups" else "program, argument"
            raise self._bad(f"{field} must be a list: [{example}]")
        if field in self._given and not value:
            raise self._bad(f"{field} is empty")
        return tuple(map(str.strip, value) if field == "groups" else map(str, value))

    def _command(self) -> tuple[str, ...]:
        command = self._list("command")
        if syntax := unexpanded(command, ("DATABASE", "DATABASE_URI")):
            raise self._bad(f"command has {syntax!r}, but no shell runs it; write [sh, -c, '…'] to use one")
        return command

    def _groups(self) -> tuple[str, ...]:
        """Returns the groups in lower case. An unknown group is an error, since its datacheck would never run."""
        groups = tuple(" ".join(self._list("groups")).lower().replace(",", " ").split())
        if "groups" in self._given and not groups:
            raise self._bad("groups is empty")
        if unknown := [group for group in groups if group not in GROUPS]:
            raise self._bad(f"{unknown[0]} is not a group; the groups are {', '.join(GROUPS)}")
        return groups

    def _number(self, field: str) -> float | None:
        if field not in self._given:
            return None
        value = as_number(self._given[field])
        if value is None:
            raise self._bad(f"{field} must be a number")
        return value

    def _seconds(self) -> float:
        value = self._number("seconds")
        if value is None:
            return SECONDS
        if not 0 < value <= SECONDS_MAX:
            raise self._bad(f"seconds is {value:g}; it must be more than 0 and at most {SECONDS_MAX:.0f}")
        return value

    def _bad(self, reason: str) -> BadDatachecks:
        return BadDatachecks(f"{self._path}, datacheck {self._label}: {reason}")
