"""Splits MySQL statements into tokens, so that keywords can be told from the same text in strings and comments."""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import NamedTuple

_LETTER = r"[0-9A-Za-z_$\x80-\U0010ffff]"
_EXPONENT = r"(?:[eE][-+]?[0-9]+)"


class Token(NamedTuple):
    """One SQL token. Its kind is comment, string, quoted (an identifier), variable, number, word or symbol."""

    kind: str
    text: str
    start: int

    @property
    def end(self) -> int:
        return self.start + len(self.text)

    @property
    def key(self) -> str:
        """The upper-case text of a word or symbol, for comparison with keywords. Empty for other kinds."""
        return self.text.upper() if self.kind in ("word", "symbol") else ""

    @property
    def name(self) -> str:
        """The identifier that a word or quoted token stands for. Empty for other kinds."""
        if self.kind == "quoted":
            return self.text[1:-1].replace(self.text[0] * 2, self.text[0])
        return self.text if self.kind == "word" else ""


def tokens(statement: str, sql_mode: str = "") -> list[Token]:
    """Returns the tokens of a statement without its comments, except for executable ones such as /*!50100 ... */."""
    pattern = _pattern("NO_BACKSLASH_ESCAPES" not in sql_mode, "ANSI_QUOTES" in sql_mode)
    found = (Token(match.lastgroup or "", match[0], match.start()) for match in pattern.finditer(statement))
    return [token for token in found if token.kind != "comment" or token.text.startswith(("/*!", "/*M!"))]


def unwrapped(statement: Iterable[Token]) -> Iterator[Token]:
    """Replaces each executable comment with the tokens inside it, at their positions in the statement."""
    for token in statement:
        if opening := re.match(r"/\*M?!\d*", token.text):
            offset = token.start + opening.end()
            yield from (each._replace(start=each.start + offset) for each in tokens(token.text[opening.end() : -2]))
        else:
            yield token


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
    closing = next(token for token in outside_parentheses(statement[opening:]) if token.key == ")")
    return statement.index(closing) + 1


def with_insertions(statement: str, insertions: Iterable[tuple[Token, str]]) -> str:
    """Returns the statement with a space and a text added after some of its tokens."""
    for token, text in sorted(insertions, key=lambda insertion: -insertion[0].start):
        statement = f"{statement[: token.end]} {text}{statement[token.end :]}"
    return statement


def without(statement: str, removed: Iterable[Token]) -> str:
    """Returns the statement with some of its tokens cut out."""
    for token in sorted(removed, key=lambda token: -token.start):
        statement = statement[: token.start] + statement[token.end :]
    return statement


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


@cache
def _pattern(backslash_escapes: bool, ansi_quotes: bool) -> re.Pattern[str]:
    def enclosed(quote: str, escapes: bool) -> str:
        inside = rf"[^{quote}\\]|\\." if escapes else f"[^{quote}]"
        return f"{quote}(?:{inside}|{quote}{quote})*+{quote}"

    strings, identifiers = ("'", '`"') if ansi_quotes else ("'\"", "`")
    kinds = {
        "comment": r"/\*.*?\*/|#[^\n]*|--(?=[\x00-\x20\x7f])[^\n]*",
        "string": "|".join(enclosed(quote, backslash_escapes) for quote in strings),
        "quoted": "|".join(enclosed(quote, escapes=False) for quote in identifiers),
        "variable": rf"@@?(?:{_LETTER}|\.)*",
        # As in the server, a keyword may follow such a number without a space.
        "number": rf"(?<![.`\"])(?<!{_LETTER})(?:(?:[0-9]+\.[0-9]*|\.[0-9]+){_EXPONENT}?|[0-9]+{_EXPONENT})",
        "word": f"{_LETTER}+",
        "symbol": r"[^\x00-\x20]",
    }
    return re.compile("|".join(f"(?P<{kind}>{form})" for kind, form in kinds.items()), re.DOTALL)
