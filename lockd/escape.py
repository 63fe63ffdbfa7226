"""Escapes text from callers so that it is safe to print on a terminal or in a log line."""


def escaped(text: str, *, keep: str = "") -> str:
    """Returns `text` with backslashes and unprintable characters escaped as in a Python string literal.

    Spaces and the characters in `keep` are left unchanged.
    """
    if text.isprintable() and "\\" not in text:
        return text
    return "".join(character if character in keep else _escape_character(character) for character in text)


def _escape_character(character: str) -> str:
    if character.isprintable() and character != "\\":
        return character
    return character.encode("unicode_escape", "surrogatepass").decode("ascii")
