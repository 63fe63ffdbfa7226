"""Finds and masks the passwords in a text, for nodes, the workflow services and the command line.

People do not always percent-encode a password, so it may contain @, /, ? or spaces, and a user name may contain @.
Where text is ambiguous, too much is masked rather than too little. A node refuses only what is no guess.
"""

import enum
import re
from collections.abc import Iterator

MASK = "***"

SEARCHED_MAX = 4096
"""A node searches only this many characters of a text, because its length may not have been checked yet."""

_START_OF_URL = re.compile(r"(?<![\w+])(?=[\w+]+://)")
_ADDRESS = re.compile(r"""(://[\w.@-]+)(?::\d{1,5}(?=[/:',"|\s])|(?='?[,"|\s]))""")
"""A host that ends with a port or a separator. A name can go on after its URL, so a later @ ends no password."""
_PLACEHOLDER = re.compile(r"[:=](?:\*+|xxxxx)(?=[@&;]|$)")
"""What libraries such as SQLAlchemy, Celery and Go's net/url print in place of a password."""
_CONNECTION_STRING = re.compile(
    r"""
    (?: \w=[^=]*\s                                                        # Another field comes before it,
      | (?<![\w-])(?=password=(?:'[^']*'|[^\s;]+)[\s;]+\w[\w ]{0,64}=)    # or after it: db/Password=x;Server=db.
    )
    password=
    (?!(?:\*+|xxx|xxxxx|''|"")?(?:[\s;]|$))                               # psycopg2 prints xxx in its place.
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""The password in a connection string of libpq or ADO.NET."""

# -- what is masked

_SEARCH_MAX = 512  # characters to search for the end of a password that itself contains "://"
KEYWORD = r"(?:password|passwd|pwd)"
HOST = r"(?:[\w.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])"

_SUSPECT = re.compile("@|pass|pwd", re.IGNORECASE)
"""Nothing is masked in a text without this. Searching for it first saves a second on an event with 100,000 IDs."""
USER = re.compile(r"://([^:/\[\n]{0,256}):")
NO_PASSWORD = re.compile(r"\d{0,5}(?:[/\s,;)'\"]|[.:](?:\s|$)|$)")  # a port, or a colon that ends a clause
# In a report of a wait or a deadlock, a database's lock name is followed by an owner, such as ann@web1:812.
_LOCK_BEFORE_OWNER = re.compile(r"\d{1,5}/[^\s@]*(?:, held by | -> )")
# After a port, an @ in a later field's password ends no login. The whole field is masked instead.
_PORT_BEFORE_FIELD = re.compile(rf"\d{{1,5}}(?=[/;?])[^@\s]*[?&;]\w{{0,20}}{KEYWORD}=", re.IGNORECASE)
_BEFORE_SERVER = re.compile(rf"@(?={HOST}(?:[/?]|:\d))")
_WORD = re.compile(r"\S*")
_QUOTED = r"""(?:"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*')"""
_ASSIGNMENTS = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"([?&]\w{{0,20}}{KEYWORD}=)[^&\n]*",  # a URL query
        rf"(;\w{{0,20}}{KEYWORD}=)[^;\n]*",  # an ODBC or DBI connection string
        rf"({KEYWORD}=)(?:{_QUOTED}|[^\s&;]+)",  # libpq, a command line, an environment variable
        rf"""((?:{KEYWORD}|-pass)["']?[ ]?(?::|=>)[ ]?(["']))(?:(?!\2)[^\\\n]|\\.)*""",  # JSON, YAML, Perl
        rf"((?<![^\s'\"])[\w.-]{{1,64}}:)(?!//)\S{{1,128}}(?=@{HOST}(?:/|:\d))",  # an address without a scheme
    )
]


class Form(enum.Enum):
    """Says how a password is written."""

    LOGIN = "mysql://ann:PASSWORD@db/shop"
    FIELD = "host=db password=PASSWORD, or the same in a URL's query"
    GUESS = "anything else that is masked, such as ann:PASSWORD@db/shop"


def find_password(text: str, *, or_guess: bool = False) -> Form | None:
    """Returns the form of a password anywhere in a text, as in `migrate/mysql://ann:secret@db/shop`, or None.

    Pass `or_guess` where a false alarm costs less than a leak. It would stop the users of a lock's name.
    """
    if "://" in text or "=" in text:
        start = text[:SEARCHED_MAX]
        if _client_would_remove(start):
            return Form.LOGIN if _client_would_remove(re.sub(f"(?i){KEYWORD}=", "other=", start)) else Form.FIELD
        if _CONNECTION_STRING.search(start):
            return Form.FIELD
    return Form.GUESS if or_guess and mask_text(text) != text else None


def _client_would_remove(text: str) -> bool:
    """Returns whether a text has a password that the client removes from the URI of a resource."""
    from lockd_client._ensembl.uris import without_password  # `lockd --help` starts faster without it.

    text = _ADDRESS.sub(r"\1/", _PLACEHOLDER.sub("", text))
    return any(without_password(part) != part for part in (text, *_START_OF_URL.split(text)))


def mask_text(text: str) -> str:
    """Returns a text with *** in place of everything that may be a password."""
    if not _SUSPECT.search(text):
        return text
    text = _mask_urls(text)
    for pattern in _ASSIGNMENTS:
        text = pattern.sub(rf"\1{MASK}", text)
    return text


def _mask_urls(text: str) -> str:
    parts, position = [], 0
    for start, end in password_spans(text):
        parts += [text[position:start], MASK]
        position = end
    return "".join([*parts, text[position:]])


def password_spans(text: str) -> Iterator[tuple[int, int]]:
    """Yields the start and the end of the password of each URL."""
    position = 0
    for user in USER.finditer(text):
        if user.start() >= position and (length := _password_length(text, user)):
            position = user.end() + length
            yield user.end(), position


def _password_length(text: str, user: re.Match[str]) -> int:
    """Returns the length of the password that follows `://USER:`, or 0 if what follows is not one."""
    start = user.end()
    next_url = text.find("://", start)
    rest = text[start:] if next_url < 0 else text[start:next_url]
    if _LOCK_BEFORE_OWNER.match(rest) or _PORT_BEFORE_FIELD.match(rest):
        return 0
    has_space = " " in user[1]
    looks_harmless = has_space or NO_PASSWORD.match(rest) is not None
    if "@" not in rest and not looks_harmless:
        rest = text[start : start + _SEARCH_MAX]
    # The clearest end is an @ before HOST/ or HOST:PORT. The password ends at the last @ of that word.
    servers = [found.start() for found in _BEFORE_SERVER.finditer(rest)]
    if servers or looks_harmless:
        word = _WORD.match(rest, servers[-1] if servers else 0)
        assert word is not None
        return max(rest.rfind("@", 0, word.end()), 0)
    return max(rest.partition("\n")[0].rfind("@"), 0)
