"""Loads YAML without guessing types, so that each field can parse its own value.

YAML 1.1 reads `02100` as 1088, `1:30` as 90 and `no` as false, even in a password. Here every scalar stays a string.
Fields of a known type parse it with `as_int()`, `as_number()` or `as_bool()`, and `infer_types()`
guesses the type for the others.
"""

import re
from collections.abc import Iterable
from typing import Any, Final

import yaml

from lockd_client._config.files import DEPTH_MAX, MIB, TOO_DEEP, BadFile

VALUES_MAX: Final = 100_000
"""PyYAML needs about 600 bytes for each name or value, so the limit on a file's size would not protect the memory.
This leaves room for a cluster.yml with the most access tokens, each with the most prefixes.
"""

_INTEGER: Final = re.compile(r"[-+]?(0|[1-9][0-9]{0,29}|[1-9][0-9]{0,2}(_[0-9]{3}){1,9})")
_DECIMAL: Final = re.compile(r"[-+]?((0|[1-9][0-9]{0,29})\.[0-9]*|\.[0-9]+)")
_BOOLEANS: Final = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_CAUSES: Final = {
    r"(?<=alias |nchor |e tag |andle )'.*'": "here (text that begins with *, & or ! needs quotes)",
    r"found character '\\t'.*": "found a tab, where YAML allows only spaces",
    r"expected <block end>, but found.*": "this does not fit what comes before: check the indentation, quotes and tabs",
    r"(found unknown escape|expected escape sequence).*": "put text with backslashes in single quotes",
    r"values are not allowed here|expected ':'": r"\g<0> (put a plain space after a colon, and check the indentation)",
}
"""Rewords those of PyYAML's messages that quote the file, or that do not say what to do."""


class Plain(str):
    """A YAML scalar that was written without quotes."""

    __slots__ = ()


def load(text: str, *, error_prefix: str = "is not YAML") -> Any:
    """Parses a YAML document, leaving every scalar as a string or None.

    Raises BadFile for invalid YAML. The message gives the line number but does not quote the line, which may hold a
    secret.
    """
    text = re.sub(r"(?m)(?<![ \t]) *\t[ \t]*$", "", text)  # YAML allows a trailing tab, but PyYAML does not.
    try:
        return yaml.load(text, _Loader)  # noqa: S506  # _Loader is a SafeLoader
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        position = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
        what = error.problem or error.context or "it cannot be read"
        for pattern, cause in _CAUSES.items():
            what = re.sub(pattern, cause, what)
        raise BadFile(f"{error_prefix}: {position}{what}") from None
    except yaml.YAMLError:
        raise BadFile(f"{error_prefix}: it has control characters") from None


def as_int(value: object) -> int | None:
    """Returns a YAML value as an integer, or None if it is not a plain decimal integer."""
    if isinstance(value, str):
        return int(value) if _INTEGER.fullmatch(value.strip()) else None
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def as_number(value: object) -> int | float | None:
    """Returns a YAML value as an integer or a float, or None if it is not a plain decimal number."""
    if isinstance(value, float):
        return value
    found = as_int(value)
    if found is None and isinstance(value, str) and _DECIMAL.fullmatch(value.strip()):
        return float(value)
    return found


def as_bool(value: object) -> bool | None:
    """Returns a YAML value as a boolean, or None if it is not a word such as `true`, `no` or `on`."""
    if isinstance(value, str):
        return _BOOLEANS.get(value.strip().lower())
    return value if isinstance(value, bool) else None


def infer_types(value: Any) -> Any:
    """Converts, recursively, each unquoted scalar that looks like a number or a boolean to that type."""
    if isinstance(value, dict):
        return {infer_types(key): infer_types(item) for key, item in value.items()}
    if isinstance(value, list):
        return [infer_types(item) for item in value]
    if not isinstance(value, Plain):
        return value
    found = next((found for read in (as_number, as_bool) if (found := read(value)) is not None), None)
    return str(value) if found is None else found


def shown(value: object) -> str:
    """Describes a value for a message. A mapping or a list is not quoted, as a wrong indent can put a secret there."""
    return "a mapping" if isinstance(value, dict) else "a list" if isinstance(value, list) else repr(infer_types(value))


class _Loader(yaml.SafeLoader):
    _values = 0

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        self._values += 1
        if self._values > VALUES_MAX:
            raise BadFile(f"has more than the limit of {VALUES_MAX:,} names and values")
        return super().compose_node(parent, index)

    def scan_to_next_token(self) -> None:
        """Also skips tabs where indentation means nothing, as YAML allows and JSON needs, but PyYAML does not."""
        if self.flow_level + len(self.indents) > DEPTH_MAX:  # PyYAML would take seconds, and then exhaust the stack.
            raise BadFile(TOO_DEEP)
        super().scan_to_next_token()
        while self.peek() == "\t" and (self.flow_level or self.indent < 0 or not self.allow_simple_key):
            self.forward()
            super().scan_to_next_token()

    def construct_document(self, node: yaml.Node) -> Any:
        _checked_size(node)
        return super().construct_document(node)


def _checked_size(node: yaml.Node, parents: tuple[yaml.Node, ...] = ()) -> int:
    """Returns about how long a node is with its aliases written out. Raises BadFile at a limit or a repeated key."""
    if isinstance(node, yaml.ScalarNode):
        return len(node.value) + 1
    if node in parents:
        raise BadFile(f"has an alias inside its own anchor (line {node.start_mark.line + 1})")
    if len(parents) == DEPTH_MAX:
        raise BadFile(TOO_DEEP)
    children, size = node.value, 2
    if isinstance(node, yaml.MappingNode):
        _check_keys(key for key, _ in children if isinstance(key, yaml.ScalarNode))
        children = [each for pair in children for each in pair]
    for child in children:
        if (size := size + _checked_size(child, (*parents, node))) > MIB:
            raise BadFile("is larger than the limit of 1 MiB once its aliases are written out")
    return size


def _check_keys(keys: Iterable[yaml.ScalarNode]) -> None:
    seen = set()
    for key in keys:
        line = key.start_mark.line + 1
        if re.match(r"\w+ ?[:=]", key.value):  # The message for an unknown name would show the value.
            raise BadFile(f"has a name that runs into its value (line {line}): write name: value, with a space")
        if key.value in seen:  # PyYAML silently keeps the last one.
            raise BadFile(f"has {key.value} twice (line {line}): remove one, or add the dash that starts a new entry")
        seen.add(key.value)


def _written(_loader: yaml.SafeLoader, node: yaml.ScalarNode) -> str:
    if node.style is None:
        return Plain(node.value)
    # JSON escapes a character beyond U+FFFF as two surrogates, which PyYAML does not join.
    return str(node.value).encode("utf-16-le", "surrogatepass").decode("utf-16-le", "surrogatepass")


for _kind in ("int", "float", "bool", "timestamp", "value", "str"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_kind}", _written)
