"""Converts messages and labels to text that the job database stores and compares exactly.

JSON columns need no conversion, because they contain only ASCII.
"""

import hashlib

from sqlalchemy import Connection

from lockd.workflows.jobs.sessions import codec_of, counts_bytes
from lockd.workflows.jobs.tables import LABEL_MAX

MESSAGE_MAX = 4000  # characters


def fit_message(message: str, codec: str = "utf-8") -> str:
    """Limits the length of a message, and escapes NUL and the characters that the codec lacks."""
    text = _escape(message, codec)
    ellipsis = _escape(" …", codec)
    return text if len(text) <= MESSAGE_MAX else text[: MESSAGE_MAX - len(ellipsis)] + ellipsis


def stored_message(connection: Connection, message: str) -> str:
    """Returns a message in the form in which this database stores it."""
    return fit_message(message, codec_of(connection))


def label_key(connection: Connection, value: str) -> str:
    """Returns the key of a label's value in the table of labels. A job's own row always has the value itself.

    The key is a hash if the database cannot store the value, or cannot compare it. MySQL ignores trailing spaces, and
    SQLAlchemy 2.0.0 makes PostgreSQL truncate a parameter to the column's length.
    """
    encoded = value.encode(errors="surrogatepass")
    is_too_long = len(encoded if counts_bytes(connection) else value) > LABEL_MAX
    is_padded = connection.dialect.name == "mysql" and value.endswith(" ")
    if is_too_long or is_padded or _escape(value, codec_of(connection)) != value:
        return f"sha256:{hashlib.sha256(encoded).hexdigest()}"
    return value


def _escape(text: str, codec: str) -> str:
    return text.encode(codec, errors="backslashreplace").decode(codec).replace("\0", "\\x00")
