"""YAML whose values stay as they are written, until a field says what it takes.

YAML 1.1 reads `02100` as 1088, `1:30` as 90 and `no` as false, also where a password is meant. Here a value is text.
whole(), number() and truth() read it for fields that take such a thing; native() guesses, for fields that are unknown.
"""

import re
from collections.abc import Sequence
from typing import Any, Final

import yaml

from lockd_client._config import files
from lockd_client._config.files import BadFile

_INTEGER: Final = re.compile(r"[-+]?(0|[1-9][0-9]{0,29}|[1-9][0-9]{0,2}(_[0-9]{3}){1,9})")
_DECIMAL: Final = re.compile(r"[-+]?((0|[1-9][0-9]{0,29})\.[0-9]*|\.[0-9]+)")
_BOOLEANS: Final = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_QUOTED: Final = re.compile(r"(?<=alias |nchor |e tag |andle )'.*'")
_NEEDS_QUOTES: Final = "here; text that begins with *, & or ! needs quotes"


class Plain(str):
    """A value that stands there without quotes."""

    __slots__ = ()


class RepeatedKey(BadFile):
    """The message follows the file's name and a colon: `line 4: type appears twice`."""


def load(text: str) -> Any:
    """Scalars are text, or None. Raises BadFile, which names the line and does not quote it: it may hold a secret."""
    try:
        return yaml.load(text, _Loader)  # noqa: S506  # _Loader is a SafeLoader
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        place = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
        what = _QUOTED.sub(
            "here (text that begins with *, & or ! needs quotes)", error.problem or error.context or "it cannot be read"
        )
        raise BadFile(f"is not YAML: {place}{what}{_hint(text, mark)}") from None
    except (yaml.YAMLError, RecursionError) as error:
        what = "it is nested too deeply" if isinstance(error, RecursionError) else "it has control characters"
        raise BadFile(f"is not YAML: {what}") from None


def refuse_repeated(keys: Sequence[object], lines: Sequence[int] = ()) -> None:
    """Otherwise the last one wins and nobody is told. lines: of the keys. Raises RepeatedKey."""
    for place, key in enumerate(keys):
        if key in keys[:place]:
            raise RepeatedKey(f"{f'line {lines[place]}: ' if lines else ''}{key} appears twice")


def whole(value: object) -> int | None:
    """None: it is no whole number in plain decimals."""
    if isinstance(value, str):
        return int(value) if _INTEGER.fullmatch(value.strip()) else None
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def number(value: object) -> int | float | None:
    """As whole(), with fractions."""
    if isinstance(value, float):
        return value
    found = whole(value)
    if found is None and isinstance(value, str) and _DECIMAL.fullmatch(value.strip()):
        return float(value)
    return found


def truth(value: object) -> bool | None:
    """None: it is neither true nor false."""
    return (
        _BOOLEANS.get(value.strip().lower()) if isinstance(value, str) else value if isinstance(value, bool) else None
    )


def native(value: Any) -> Any:
    """What is written without quotes becomes the number, true or false that it looks like."""
    if isinstance(value, dict):
        return {native(key): native(each) for key, each in value.items()}
    if isinstance(value, list):
        return [native(each) for each in value]
    if not isinstance(value, Plain):
        return value
    found = next((found for read in (number, truth) if (found := read(value)) is not None), None)
    return str(value) if found is None else found


def _hint(text: str, mark: Any) -> str:
    """The cause is in the line at which the parser gave up, or in the last one before it that says something."""
    lines = text.split("\n")[: mark.line + 1] if mark else [""]
    before = [line for line in lines[:-1] if line.lstrip(" ")[:1] not in ("", "#")]
    pasted = files.pasted("\n".join([*before[-1:], lines[-1]]))
    return pasted or ("; indent with spaces, not tabs" if "\t" in lines[-1] else "")


class _Loader(yaml.SafeLoader):
    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        node = super().compose_mapping_node(anchor)
        keys = [key for key, _ in node.value if isinstance(key, yaml.ScalarNode)]
        refuse_repeated([key.value for key in keys], [key.start_mark.line + 1 for key in keys])
        return node


def _written(_loader: yaml.SafeLoader, node: yaml.ScalarNode) -> str:
    return Plain(node.value) if node.style is None else str(node.value)


for _kind in ("int", "float", "bool", "timestamp", "value", "str"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_kind}", _written)
