"""Splits MySQL statements into tokens, so that keywords can be told from the same text in strings and comments."""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import NamedTuple

_LETTER = r"[0-9A-Za-z_$\x80-\U0010ffff]"
_EXPONENT = r"(?:[eE][-+]?[0-9]+)"
_ESCAPES = {"0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a", "%": "\\%", "_": "\\_"}


class Token(NamedTuple):
    """One SQL token. Its kind is comment, string, quoted (an identifier), variable, number, word or symbol."""

    kind: str
    text: str
    start: int
    key: str = ""
    """The upper-case text of a word or symbol, for comparison with keywords. Empty for other kinds."""

    @property
    def end(self) -> int:
        return self.start + len(self.text)

    @property
    def name(self) -> str:
        """The identifier that a word or quoted token stands for. Empty for other kinds."""
        if self.kind == "quoted":
            return self.text[1:-1].replace(self.text[0] * 2, self.text[0])
        return self.text if self.kind == "word" else ""


class Literal(NamedTuple):
    """A string or hexadecimal literal. `charset` is the one that an introducer such as _latin1 names, or empty."""

    start: int
    end: int
    data: bytes
    is_hex: bool
    charset: str

    @property
    def text(self) -> str:
        return self.data.decode(errors="surrogateescape")


class Edit(NamedTuple):
    """A text that replaces a part of a statement."""

    start: int
    end: int
    text: str


def tokens(statement: str, sql_mode: str = "") -> list[Token]:
    """Returns the tokens of a statement without its comments, except for executable ones such as /*!50100 ... */."""
    found = _split(statement, _pattern("NO_BACKSLASH_ESCAPES" not in sql_mode, "ANSI_QUOTES" in sql_mode))
    return [token for token in found if token.kind != "comment" or token.text.startswith(("/*!", "/*M!"))]


def table_tokens(statement: str) -> list[Token]:
    """Returns the tokens of a result of SHOW CREATE TABLE, including those inside its executable comments."""
    return [token for token in _split(statement, _pattern(True, False, unwraps=True)) if token.kind != "comment"]


def literal_at(statement: Sequence[Token], index: int) -> Literal | None:
    """Returns the literal that starts with the token at this index, if one does."""
    first = statement[index]
    charset = first.text[1:].lower() if first.key.startswith("_") else ""
    if not (rest := statement[index + bool(charset) : index + bool(charset) + 2]):
        return None
    if rest[0].kind == "string":
        quote, inside = rest[0].text[0], rest[0].text[1:-1]
        text = re.sub(rf"(?s)\\(.)|{quote * 2}", lambda found: _ESCAPES.get(found[1], found[0][1]), inside)
        return Literal(first.start, rest[0].end, text.encode(errors="surrogateescape"), False, charset)
    if rest[0].key == "X" and rest[-1].kind == "string" and rest[-1].start == rest[0].end:
        return Literal(first.start, rest[-1].end, bytes.fromhex(rest[-1].text[1:-1]), True, charset)
    if rest[0].kind == "word" and re.fullmatch(r"0x(?:[0-9A-Fa-f]{2})*", rest[0].text):
        return Literal(first.start, rest[0].end, bytes.fromhex(rest[0].text[2:]), True, charset)
    return None


def literals_in(statement: Sequence[Token]) -> Iterator[Literal]:
    """Yields the string and hexadecimal literals among these tokens."""
    end = 0
    for index, token in enumerate(statement):
        if token.start >= end and (literal := literal_at(statement, index)):
            end = literal.end
            yield literal


def outside_parentheses(statement: Iterable[Token]) -> Iterator[Token]:
    """Yields the tokens that no parentheses enclose, including the outermost parentheses themselves."""
    depth = 0
    for token in statement:
        depth -= token.key == ")"
        if depth <= 0:
            yield token
        depth += token.key == "("


def end_of_group(statement: Sequence[Token], opening: int) -> int:
    """Returns the index after the parenthesis that closes the one at the index `opening`."""
    depth = 0
    for index in range(opening, len(statement)):
        depth += (statement[index].key == "(") - (statement[index].key == ")")
        if not depth:
            return index + 1
    raise AssertionError("the server printed a parenthesis that is never closed")


def edited(statement: str, edits: Iterable[Edit]) -> str:
    """Returns the statement after these edits, which must not overlap."""
    pieces, done = [], 0
    for start, end, text in sorted(edits):
        pieces += [statement[done:start], text]
        done = end
    return "".join(pieces) + statement[done:]


def after(token: Token, text: str) -> Edit:
    """Returns the edit that adds a space and a text after a token."""
    return Edit(token.end, token.end, f" {text}")


def column_clauses(statement: Sequence[Token]) -> Iterator[list[Token]]:
    """Splits the body of CREATE TABLE at its commas. The columns come first, in order."""
    depth = 0
    clause: list[Token] = []
    for token in statement:
        depth -= token.key == ")"
        if (depth == 1 and token.key == ",") or (depth == 0 and token.key == ")"):
            yield clause
            if not depth:
                return
            clause = []
        elif depth:
            clause.append(token)
        depth += token.key == "("


def _split(statement: str, pattern: re.Pattern[str]) -> Iterator[Token]:
    for match in pattern.finditer(statement):
        kind, text = match.lastgroup or "", match[0]
        yield Token(kind, text, match.start(), text.upper() if kind in ("word", "symbol") else "")


@cache
def _pattern(backslash_escapes: bool, ansi_quotes: bool, unwraps: bool = False) -> re.Pattern[str]:
    def enclosed(quote: str, escapes: bool) -> str:
        inside = rf"[^{quote}\\]|\\." if escapes else f"[^{quote}]"
        return f"{quote}(?:{inside}|{quote}{quote})*+{quote}"

    strings, identifiers = ("'", '`"') if ansi_quotes else ("'\"", "`")
    kinds = {
        "comment": (r"/\*M?!\d*|\*/|" if unwraps else "") + r"/\*.*?\*/|#[^\n]*|--(?=[\x00-\x20\x7f])[^\n]*",
        "string": "|".join(enclosed(quote, backslash_escapes) for quote in strings),
        "quoted": "|".join(enclosed(quote, escapes=False) for quote in identifiers),
        "variable": rf"@@?(?:{_LETTER}|\.)*",
        # As in the server, a keyword may follow such a number without a space.
        "number": rf"(?<![.`\"])(?<!{_LETTER})(?:(?:[0-9]+\.[0-9]*|\.[0-9]+){_EXPONENT}?|[0-9]+{_EXPONENT})",
        "word": f"{_LETTER}+",
        "symbol": r"[^\x00-\x20]",
    }
    return re.compile("|".join(f"(?P<{kind}>{form})" for kind, form in kinds.items()), re.DOTALL)
