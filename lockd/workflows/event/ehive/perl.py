"""Writes and parses the Perl literals in which eHive stores a job's input: {"genome" => "human","sizes" => [1,2.5]}.

eHive evaluates this text, so write() escapes everything that Perl would interpolate. read() evaluates nothing. It
accepts hashes, arrays, strings, numbers and undef, as written by Data::Dumper or by hand, and refuses anything else.
"""

import math
import re
from typing import Any, Final, NoReturn

DEPTH_MAX: Final = 100
_INTEGER_MAX: Final = 2**63  # Perl stores larger integers as floats, so they are written as strings

_SHORT: Final = {"\n": "\\n", "\t": "\\t", "\r": "\\r", '"': '\\"', "\\": "\\\\", "$": "\\$", "@": "\\@"}
_TO_ESCAPE: Final = re.compile(r'["\\$@]|[^ -~]')

_WHITESPACE: Final = re.compile(r"(?:\s+|#[^\n]*)*")
_NUMBER: Final = re.compile(r"[-+]?(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?(?![\w.])")
_WORD: Final = re.compile(r"-?[A-Za-z_]\w*")
_SINGLE: Final = re.compile(r"'((?:[^'\\]++|\\.)*+)'", re.DOTALL)
_DOUBLE: Final = re.compile(r'"((?:[^"\\]++|\\.)*+)"', re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(x\{\s*[0-9A-Fa-f]{1,6}\s*\}|x[0-9A-Fa-f]{1,2}|[0-7]{1,3}|.)", re.DOTALL)
_VARIABLE: Final = re.compile(r"(?<!\\)(?:\\\\)*(?:\$[\w{$:]|@[A-Za-z_{$:])")
_UNESCAPED: Final = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "b": "\b", "a": "\a", "e": "\x1b"}
_OTHER_ESCAPES: Final = "cNlLuUEQFx"  # escapes such as \L change the text that follows, and do not occur in data


class NotData(ValueError):
    """The text is not a plain Perl literal. The message quotes at most one character of it."""


def write(value: Any) -> str:
    """Returns a JSON-like value as a Perl literal in ASCII, with sorted hash keys.

    True becomes 1, False becomes 0, and None becomes undef.
    """
    return _write(value, 0)


def read(text: str) -> Any:
    """Parses a Perl literal into Python values. Raises NotData if the text is anything else."""
    reader = _Reader(text)
    value = reader.value(0)
    reader.skip()
    if reader.at < len(text):
        reader.refuse("unexpected text after the value")
    return value


def _write(value: Any, depth: int) -> str:
    if depth > DEPTH_MAX:
        raise ValueError(f"it is nested more than {DEPTH_MAX} levels deep")
    match value:
        case None:
            return "undef"
        case bool():
            return str(int(value))
        case int():
            return str(value) if abs(value) < _INTEGER_MAX else f'"{value}"'
        case float():
            return str(int(value)) if value.is_integer() and abs(value) < _INTEGER_MAX else repr(value)
        case str():
            return f'"{_TO_ESCAPE.sub(_escaped, value)}"'
        case dict():
            pairs = (f"{_write(str(key), depth)} => {_write(value[key], depth + 1)}" for key in sorted(value))
            return "{" + ",".join(pairs) + "}"
        case list() | tuple():
            return "[" + ",".join(_write(each, depth + 1) for each in value) + "]"
    raise TypeError(f"{type(value).__name__} is not a JSON type")


def _escaped(found: re.Match[str]) -> str:
    character = found[0]
    return _SHORT.get(character) or f"\\x{{{ord(character):x}}}"


class _Reader:
    def __init__(self, text: str) -> None:
        self._text = text
        self.at = 0

    def refuse(self, why: str) -> NoReturn:
        raise NotData(f"is not a Perl literal: {why} (character {self.at + 1})")

    def skip(self) -> None:
        found = _WHITESPACE.match(self._text, self.at)
        assert found
        self.at = found.end()

    def value(self, depth: int) -> Any:
        if depth > DEPTH_MAX:
            self.refuse(f"it is nested more than {DEPTH_MAX} levels deep")
        self.skip()
        if self._take("{"):
            return self._hash(depth)
        if self._take("["):
            return self._array(depth)
        if self._text[self.at : self.at + 1] in ("'", '"'):
            return self._string()
        if number := self._match(_NUMBER):
            return self._number(number[0])
        word = self._match(_WORD)
        if not word or word[0] != "undef":
            self.refuse("a value is missing" if self.at >= len(self._text) else "expected a value")
        return None

    def _number(self, text: str) -> int | float:
        found = float(text)
        if math.isinf(found):
            self.refuse("the number that ends here is too large")
        return found if re.search("[.eE]", text) else int(text)

    def _hash(self, depth: int) -> dict[str, Any]:
        found = {}
        while not self._closes("}"):
            word = None if self._text[self.at : self.at + 1] in ("'", '"') else self._match(_WORD)
            key = word[0] if word else self.value(depth + 1)
            if not isinstance(key, str | int | float):
                self.refuse("a key must be a string or a number")
            self.skip()
            if not (self._take("=>") or self._take(",")):
                self.refuse("=> is missing")
            found[str(key)] = self.value(depth + 1)
            self._separate("}")
        return found

    def _array(self, depth: int) -> list[Any]:
        found = []
        while not self._closes("]"):
            found.append(self.value(depth + 1))
            self._separate("]")
        return found

    def _string(self) -> str:
        if single := self._match(_SINGLE):
            return re.sub(r"\\([\\'])", r"\1", single[1])
        double = self._match(_DOUBLE)
        if not double:
            self.refuse("unterminated string")
        if _VARIABLE.search(double[1]):
            self.refuse("the string that ends here has a variable")
        return _ESCAPED.sub(self._unescape, double[1])

    def _unescape(self, found: re.Match[str]) -> str:
        code = found[1]
        is_hex = len(code) > 1 and code[0] == "x"
        if is_hex or code[0] in "01234567":
            number = int(code.strip("x{} \t"), 16) if is_hex else int(code, 8)
            if number > 0x10FFFF or 0xD800 <= number < 0xE000:
                self.refuse("the string that ends here has a character that does not exist")
            return chr(number)
        if code in _OTHER_ESCAPES:
            self.refuse(f"the string that ends here has \\{code}")
        return _UNESCAPED.get(code, code)

    def _closes(self, bracket: str) -> bool:
        self.skip()
        return self._take(bracket)

    def _separate(self, bracket: str) -> None:
        self.skip()
        if not self._take(",") and not self._text.startswith(bracket, self.at):
            self.refuse(f"a comma or {bracket} is missing")

    def _take(self, symbol: str) -> bool:
        if not self._text.startswith(symbol, self.at):
            return False
        self.at += len(symbol)
        return True

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        found = pattern.match(self._text, self.at)
        if found:
            self.at = found.end()
        return found
