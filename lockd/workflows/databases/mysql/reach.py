"""Analyses the code of views, routines, triggers and events for whatever it may do outside its own database."""

import re
from collections.abc import Callable, Collection, Iterator, Sequence

from lockd.workflows.databases.mysql.objects import StoredObject
from lockd.workflows.databases.mysql.tokens import Token, outside_parentheses


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_PRIVILEGED_VARIABLES = _words("GLOBAL PERSIST PERSIST_ONLY SQL_LOG_BIN")
_PRIVILEGED_STATEMENTS = _words(
    "ALTER BACKUP BINLOG CACHE CHANGE CLONE CREATE DESCRIBE DROP EXECUTE EXPLAIN FLUSH GRANT GROUP_REPLICATION IMPORT"
    " INSTALL KILL LOAD LOCK PREPARE PURGE RENAME REPLICA REPLICAS RESET RESTART REVOKE SHOW SHUTDOWN SLAVE SLAVES"
    " UNINSTALL XA"
)
# After one of the first words, a.b is a column. After one of the second, it may be a table in the database a.
_BEFORE_COLUMNS = _words("BY HAVING SELECT SET WHERE")
_BEFORE_TABLES = _words(
    "; CALL DELETE DO ELSE FOR FROM INSERT INTO JOIN LASTVAL NEXTVAL REPLACE SETVAL STRAIGHT_JOIN TABLE THEN TRUNCATE"
    " UPDATE USING"
)
_COMPARISONS = _words("= < > !")
# Neither a table nor a statement can directly follow these. They are reserved, so they cannot be names themselves.
_BEFORE_VALUES = _COMPARISONS | _words("+ - * / AND BETWEEN CASE ELSEIF IF NOT ON OR RETURN WHEN WHILE")
# A word after one of the first, or before one of the second, does not start a statement.
_BEFORE_NAMES = _BEFORE_VALUES | _words(", AS CALL DECLARE FETCH FROM IGNORE INSERT INTO JOIN LEAVE TABLE UPDATE")
_AFTER_NAMES = _words("= < > , : ELSE IN IS ON WHEN WHERE")
_FUNCTIONS_WITH_FROM = _words("EXTRACT SUBSTR SUBSTRING TRIM")
_UNSUPPORTED_CHARSETS = _words("big5 cp932 gb18030 gbk sjis swe7")  # A byte that looks like a quote may not be one.
_UNSUPPORTED_MODES = _words("MSSQL ORACLE")
_PADDING = Token("symbol", " ", 0)


def with_callers(objects: Sequence[StoredObject], reason_of: Callable[[StoredObject], str]) -> dict[StoredObject, str]:
    """Returns the objects for which `reason_of` gives a reason, and all that use them, each with its reason."""
    reasons = {item: reason for item in objects if (reason := reason_of(item))}
    mentions = {item: {token.name.lower() for token in item.tokens} for item in objects if reasons}
    unvisited = list(reasons)
    while unvisited:
        used = unvisited.pop()
        for item in objects if used.kind not in ("TRIGGER", "EVENT") else ():
            # Routine names are compared without regard to accents, so any non-ASCII name may be a match.
            is_ambiguous = not "".join([used.name, *mentions[item]]).isascii()
            if item not in reasons and (used.name.lower() in mentions[item] or is_ambiguous):
                reasons[item] = f"it uses {used}, where {reasons[used]}"
                unvisited.append(item)
    return reasons


def references(item: StoredObject, database: str) -> Iterator[tuple[str, bool]]:
    """Yields each name in an object's code that is qualified with this database, and whether it is only read."""
    words = [_PADDING, *item.tokens, _PADDING, _PADDING, _PADDING]
    is_dynamic = any(token.key == "EXECUTE" for token in words)
    in_string = re.compile(rf"(?i)\b{re.escape(database)}\b")
    in_select = [False]  # There is one entry for each open parenthesis.
    for index, token in enumerate(words[1:-3], 1):
        before, after = words[index - 1].key, words[index + 1].key
        if token.name.lower() == database.lower() and after == "." and before != ".":
            is_call = words[index + 3].key == "(" or before == "FOR" or words[index - 2].key in ("NEXTVAL", "SETVAL")
            yield f"{token.name}.{words[index + 2].name}", in_select[-1] and not is_call
        elif is_dynamic and token.kind == "string" and in_string.search(token.text):
            yield f"{database} in dynamic SQL", False
        elif token.key == "(":
            in_select.append(in_select[-1])
        elif token.key == ")" and len(in_select) > 1:
            in_select.pop()
        elif token.key in ("SELECT", ";") and before != ".":
            in_select[-1] = token.key == "SELECT"


def escape_of(item: StoredObject, database: str, others: Collection[str]) -> str:
    """Says how an object's own code may reach beyond `database`, or returns "" if it cannot.

    `others` are the lower-case names of the server's other databases. The analysis is conservative: it refuses whatever
    it cannot tell from a reference to another database, including one that does not exist yet.
    """
    if item.charset in _UNSUPPORTED_CHARSETS or _UNSUPPORTED_MODES & set(item.sql_mode.split(",")):
        return "its character set or sql_mode cannot be analysed"
    words = [_PADDING, *item.tokens[1:], _PADDING, _PADDING, _PADDING]  # The first token is CREATE.
    # After a dot, even a reserved word is a name.
    words = [
        Token("quoted", f"`{token.text}`", token.start) if token.kind == "word" and words[n - 1].key == "." else token
        for n, token in enumerate(words)
    ]
    if setting := _privileged_setting(words):
        return f"it uses SET {setting}"
    own_name = next((index + 1 for index, token in enumerate(words) if token.key == item.kind), 0)
    in_expression, functions = [False], [""]  # Both have one entry for each open parenthesis.
    for index, token in enumerate(words[1:-3], 1):
        before, key, after = words[index - 1], token.key, words[index + 1]
        is_name = before.key in _BEFORE_NAMES or after.key in _AFTER_NAMES or index == own_name
        if token.kind == "comment" or key == "\\":
            return f"it contains {token.text[:20]}, which cannot be analysed"
        if _is_privileged(token, after) or (key in _PRIVILEGED_STATEMENTS and in_expression == [False] and not is_name):
            return f"it uses {key or token.text}"
        if token.name and after.key == "." and token.name != database and before.key != ".":
            following = words[index + 3].key
            is_row = item.kind == "TRIGGER" and token.name.upper() in ("NEW", "OLD")
            is_value = before.key in (*_BEFORE_VALUES, "THEN", "ELSE")
            is_operand = (is_row or following in _COMPARISONS) and before.key not in _BEFORE_TABLES
            is_column = in_expression[-1] or is_value or is_operand
            if not is_column or following in ("(", ".") or token.name.lower() in others:
                return f"it refers to {token.name}.{words[index + 2].name}, which may be in another database"
        if key == "(":
            in_expression.append(in_expression[-1])
            functions.append(before.key)
        elif key == ")" and len(in_expression) > 1:
            in_expression.pop()
            functions.pop()
        elif (key == "FROM" and functions[-1] in _FUNCTIONS_WITH_FROM) or (before.key, key) == ("KEY", "UPDATE"):
            in_expression[-1] = True
        elif key in _BEFORE_TABLES and not (key == "REPLACE" and after.key == "("):
            in_expression[-1] = False
        elif key in _BEFORE_COLUMNS:
            is_index_hint = words[index - 2].key == "FOR"  # USE INDEX FOR ORDER BY is followed by more tables.
            is_type = key == "SET" and (after.key == "(" or before.key in ("CHAR", "CHARACTER"))
            in_expression[-1] |= not (is_index_hint or is_type)
            functions[-1] = ""  # These parentheses hold a query.
    return ""


def _is_privileged(token: Token, after: Token) -> bool:
    """Returns whether a token accesses a file, or a variable that affects more than its own session."""
    if token.text.startswith("@@"):
        return bool(_PRIVILEGED_VARIABLES & set(token.text[2:].upper().split(".")))
    if token.key in ("OUTFILE", "DUMPFILE"):
        return after.kind == "string"
    return token.name.upper() == "SQL_LOG_BIN" or (token.name.upper(), after.key) == ("LOAD_FILE", "(")


def _privileged_setting(code: Sequence[Token]) -> str:
    """Finds a statement such as SET ROLE or SET PASSWORD. In the SET clause of an UPDATE, these words are columns."""
    keys = [token.key for token in outside_parentheses(code)]
    changes_rows = is_set_statement = False
    for before, key, after in zip(keys, keys[1:], keys[2:], strict=False):
        if key in ("INSERT", "REPLACE", "UPDATE"):
            changes_rows = True
        elif key in (";", "DO", "ELSE", "FOR", "THEN"):
            changes_rows = False
            is_set_statement &= key != ";"
        elif key == "SET":
            is_set_statement |= not changes_rows
        elif is_set_statement and before in ("SET", ",", "DEFAULT", "SESSION", "LOCAL", "STATEMENT"):
            is_variable = after in ("=", ":")
            if key == "PASSWORD" or (key in (*_PRIVILEGED_VARIABLES, "ROLE") and not is_variable):
                return key
    return ""
