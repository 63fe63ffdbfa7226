"""Reads settings, secrets and certificates from files that editors or copy and paste have altered.

It handles byte-order marks, UTF-16, Windows line endings and concatenated PEM blocks. The client and the server read
all such files with these functions. Each returns what a clean file would give, or raises BadFile with the cause. The
messages never quote the file, which may hold a secret.
"""

import codecs
import errno
import os
import re
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_MARK = "\ufeff"
_ENCODINGS = (  # UTF-32 comes first, because its byte-order mark starts with that of UTF-16
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_BEGIN = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----")
_DER = (b"\x30\x81", b"\x30\x82")
_JOINED_PEM_BLOCKS = re.compile(r"(-----END [A-Z0-9 ]+-----)(?=-----BEGIN )")
_TRAILING_COMMA = re.compile(r",\s*[]}]")
_QUOTED = re.compile(rb"""(["'])([!-~ ]*)\1""")


class BadFile(ValueError):
    """A file's contents are unusable. The message is meant to follow the file's name, as in `is not UTF-8 (line 3)`."""


def text(content: bytes) -> str:
    """Decodes a text file and normalizes its line endings, or raises BadFile if its encoding is not recognized."""
    marked = _marked(content)
    if not marked and b"\0" in content:
        raise BadFile("has NUL bytes, as UTF-16 without a byte-order mark: save it as UTF-8")
    encoding = marked or "utf-8"
    try:
        found = content.decode(encoding)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        place = f" (line {line})" if encoding == "utf-8" else ""
        raise BadFile(f"is not {encoding.upper()}{place}: save it as UTF-8") from None
    return found.removeprefix(_MARK).replace("\r\n", "\n").replace("\r", "\n")


def paste_hint(text: str) -> str:
    """Returns a hint to append to a syntax error if the text has artifacts of a web page or a word processor."""
    if text.lstrip().startswith("```"):
        return "; remove the ``` around the text"
    if "\u00a0" in text:
        return "; there is a no-break space, as in text from a web page: replace it with a normal space"
    return "; there are typographic quotes: replace them with \" or '" if re.search("[\u2018-\u201f]", text) else ""


def json_hint(text: str, position: int) -> str:
    """Returns the likely cause of a JSON syntax error at `position`, to append to a message, or an empty string."""
    if text[:position].rstrip().endswith(",") and text.startswith(("]", "}"), position):
        return "; there is a comma too many before it"
    if _TRAILING_COMMA.match(text, position):  # Python 3.13 and later point at the comma itself.
        return "; there is a comma too many"
    if text.startswith(("#", "/"), position):
        return "; JSON has no comments"
    if text.startswith("'", position):
        return "; JSON strings need double quotes"
    line = text.count("\n", 0, position)
    return paste_hint("\n".join(text.split("\n", line + 1)[max(0, line - 1) : line + 1]))


def secret(content: bytes) -> bytes:
    """Strips whitespace and quotes from around a secret. A secret that is not text is otherwise left unchanged."""
    if _marked(content):
        with suppress(ValueError):  # random bytes may happen to start with a byte-order mark
            content = text(content).encode("ascii")
    found = content.strip()
    quoted = _QUOTED.fullmatch(found)
    return quoted[2].strip() if quoted else found


def pem(content: bytes, kind: str) -> bytes:
    """Extracts the PEM blocks whose labels end with `kind`, in a form that OpenSSL and a node's grpcio accept.

    The result is empty if there is no such block. Raises BadFile if a block is truncated or the file is in DER format.
    """
    if content[:2] in _DER:
        raise BadFile("is binary (DER): convert it to PEM with openssl")
    found = content.decode(_marked(content) or "utf-8", "replace").replace(_MARK, "")  # comments may hold any bytes
    lines: list[str] = []
    end = ""
    for line in map(str.strip, _JOINED_PEM_BLOCKS.sub(r"\1\n", found).splitlines()):
        if begin := _BEGIN.fullmatch(line):
            if end:
                break
            end, wanted = f"-----END {begin[1]}-----", begin[1].endswith(kind)
        if end and wanted:
            lines.append(line)
        if line == end:
            end = ""
    if end:
        raise BadFile(f"is cut off: a block has no {end}")
    return "".join(f"{line}\n" for line in lines).encode()


def _marked(content: bytes) -> str | None:
    """Returns the encoding that the content's byte-order mark indicates, or None if it has none."""
    return next((encoding for mark, encoding in _ENCODINGS if content.startswith(mark)), None)


def load_chain(
    context: ssl.SSLContext, cert: bytes, key: bytes, password: Callable[[], str] | str | None = None
) -> None:
    """Loads a certificate and key from memory into an SSL context.

    `SSLContext.load_cert_chain()` takes only paths. This function raises the same errors. It writes nothing to a file
    system, except on Windows, where it briefly uses a private temporary directory.
    """
    with _path_of(cert) as cert_path, _path_of(key) as key_path:
        try:
            context.load_cert_chain(cert_path, key_path, password)
        except OSError as error:
            if error.errno != errno.ESPIPE:
                raise
            raise _key_error(key) from None


def _key_error(key: bytes) -> ssl.SSLError:
    """Returns the error for a key that OpenSSL has read from a pipe and rejected.

    OpenSSL tries to seek in the pipe, and Python then reports that harmless failure instead of the real one.
    """
    is_plain_key = b"PRIVATE KEY-----" in key and b"ENCRYPTED" not in key
    message = "the key does not match the certificate" if is_plain_key else "the key is not PEM, or has a password"
    error = ssl.SSLError(ssl.SSL_ERROR_SSL, message)
    error.library, error.reason = ("X509", "KEY_VALUES_MISMATCH") if is_plain_key else ("SSL", "PEM_LIB")
    return error


def permission_hint(path: Path) -> str:
    """Returns advice on how to restrict the permissions of a secret file that other users can read."""
    if hasattr(os, "statvfs") and os.statvfs(path).f_flag & os.ST_RDONLY:
        return "it is mounted read-only: mount it with mode 0400, or 0440 for a group (Kubernetes: defaultMode)"
    return f"run: chmod 600 {path}"


@contextmanager
def _path_of(content: bytes) -> Iterator[str]:
    """Provides a path from which this process can read `content` once."""
    if os.name == "nt":
        import tempfile

        with tempfile.TemporaryDirectory(prefix="lockd-") as folder:
            copy = Path(folder, "tls.pem")
            copy.write_bytes(content)
            yield str(copy)
        return
    reader, writer = _descriptors()
    try:
        with open(writer, "wb") as file:
            file.write(content)
        path = f"/dev/fd/{reader}"
        if not os.path.exists(path):
            raise OSError(errno.ENOENT, "/dev/fd is missing; is /proc mounted?")
        yield path
    finally:
        os.close(reader)


def _descriptors() -> tuple[int, int]:
    """Returns a reading and a writing descriptor for one anonymous in-memory file or pipe."""
    with suppress(AttributeError, OSError):  # macOS and conda's Python have no memfd, and a sandbox may forbid it
        reader = os.memfd_create("lockd")
        return reader, os.dup(reader)
    reader, writer = os.pipe()
    os.set_blocking(writer, False)  # fail instead of hanging if the content exceeds the pipe's buffer
    return reader, writer
